//! Which origin holds a bucket. Origins are numbered: 0 is the default one, then the groups in order.

use std::sync::Arc;

use nilas_base::Glob;

use super::BucketGroup;

/// The groups' patterns, in order, each with its origin's number.
#[derive(Clone, Debug)]
pub struct Routes(Arc<[(Glob, usize)]>);

impl Routes {
    pub fn new(groups: &[BucketGroup]) -> Routes {
        let numbered = groups.iter().zip(1..);
        Routes(
            numbered
                .flat_map(|(group, number)| {
                    group.buckets.iter().map(move |glob| (glob.clone(), number))
                })
                .collect(),
        )
    }

    /// The number of a bucket's origin. A request without a bucket is the default origin's.
    pub fn origin_of(&self, bucket: &str) -> usize {
        let route = self.0.iter().find(|(glob, _)| !bucket.is_empty() && glob.matches(bucket));
        route.map_or(0, |(_, number)| *number)
    }

    /// The patterns that lead to an origin.
    pub(super) fn patterns(&self, origin: usize) -> impl Iterator<Item = &Glob> {
        self.0.iter().filter(move |(_, number)| *number == origin).map(|(glob, _)| glob)
    }
}

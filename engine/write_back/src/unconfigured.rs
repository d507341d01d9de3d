//! The overlay of a cluster member without write-back. While its peers have a policy it cannot tell which keys are dirty,
//! so it refuses all that would go to the origin.

use std::pin::Pin;
use std::rc::{Rc, Weak};

use nilas_cache::cluster::Cluster;
use nilas_cache::shard::Shard;
use nilas_cache::source::Overlay;
use nilas_origin::{OriginRequest, OriginResult};

use crate::{Error, LAYOUT_MISSING, response};

struct Unconfigured(Cluster);

/// Starts that overlay on a shard, if it is a cluster member's.
pub fn start_unconfigured(shard: &Shard) {
    let Some(cluster) = &shard.cluster else { return };
    let overlay = Rc::new(Unconfigured(cluster.shared.clone()));
    shard.origin.set_overlay(&(Rc::downgrade(&overlay) as Weak<dyn Overlay>));
    shard.spawn(async move {
        let _alive_with_the_shard = overlay;
        std::future::pending::<()>().await;
    });
}

impl Overlay for Unconfigured {
    fn wants(&self, _: &OriginRequest) -> bool {
        self.0.is_write_back_missing()
    }

    fn ask(
        self: Rc<Self>,
        request: OriginRequest,
        _: bool,
    ) -> Pin<Box<dyn Future<Output = OriginResult>>> {
        let error = Error::Unavailable(LAYOUT_MISSING.to_owned());
        let mut answer = response::unavailable(&error, &request);
        Box::pin(async move {
            answer.read_error_code().await;
            Ok(answer)
        })
    }
}

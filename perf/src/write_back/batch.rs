//! A batch of objects of one size under a prefix of their own, and the requests that write and
//! read them. No two objects of a batch have the same bytes.

use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use nilas_base::{Clock, Rng};

use super::Side;
use super::origin::{OBJECT_BUCKET, Origin};
use crate::error::Result;
use crate::load::{Job, Operation, Stream, Tally};
use crate::object::random_bytes;
use crate::request::{Requester, Target};
use crate::server::Server;

const VERIFYING_CONNECTIONS: usize = 4;

/// Generated objects.
pub(super) struct Batch {
    pub(super) side: Side,
    pub(super) prefix: String,
    pub(super) count: u64,
    pub(super) object_bytes: u64,
    /// Object n starts at byte n.
    content: Bytes,
}

impl Batch {
    /// `name` must be new on its side.
    pub(super) fn new(side: Side, name: &str, count: u64, object_bytes: u64) -> Batch {
        let mut rng = Rng::from_seed(Clock::system().wall().0);
        let content = random_bytes(&mut rng, (object_bytes + count) as usize).into();
        Batch { side, prefix: format!("{}/{name}/", side.folder()), count, object_bytes, content }
    }

    /// Writes each object once.
    pub(super) fn put(&self, node: &Server, connections: usize) -> Result<Tally> {
        let stream = self.stream(Operation::Put, node.address, &node.requester())?;
        Stream { connections, ..stream }.run_count(self.count)
    }

    /// GETs of the objects in a cycle, over one connection.
    pub(super) fn gets(&self, node: &Server) -> Result<Stream> {
        self.stream(Operation::Get, node.address, &node.requester())
    }

    /// Fails unless the origin itself has every byte.
    pub(super) fn verify_at(&self, origin: &Origin) -> Result<()> {
        let stream = self.stream(Operation::Get, origin.direct, &origin.requester())?;
        Stream { connections: VERIFYING_CONNECTIONS, ..stream }.run_each(self.count)
    }

    fn stream(
        &self,
        operation: Operation,
        to: SocketAddr,
        requester: &Requester,
    ) -> Result<Stream> {
        let wall = Clock::system().wall();
        let target = |number: u64| {
            let path = format!("/{OBJECT_BUCKET}/{}{number}", self.prefix);
            let bytes = self.content.slice(number as usize..(number + self.object_bytes) as usize);
            match operation {
                Operation::Put => requester.write("PUT", (&path, ""), bytes, wall),
                _ => requester.get(&path, bytes, None, wall),
            }
        };
        let targets = (0..self.count).map(target).collect::<Result<Vec<_>>>()?;
        Ok(Stream::new(to.into(), move || {
            let job = |target: &Target| Job::Request(operation, Rc::new(target.clone()));
            let jobs: Vec<Job> = targets.iter().map(job).collect();
            Box::new(move |number| Ok(jobs[number as usize % jobs.len()].clone()))
        }))
    }
}

//! Reads an immutable object through the node's cache. The first read finds the object's version, and later reads go
//! straight to its blocks, so the freshness rules never make them wait for the origin.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_cache::object::identity::NameRef;
use nilas_cache::object::mapping::Mapping;
use nilas_cache::owner::fill;
use nilas_cache::port::read::{ReadError, find_version, read_version};
use nilas_cache::shard::Shard;
use nilas_origin::Signer;
use tokio::sync::{OnceCell, oneshot};

/// How often a read starts again because the version has gone from the origin.
const TRIES_MAX: usize = 2;

/// See the module. Clones share the version.
#[derive(Clone)]
pub struct CachedObject(Rc<Inner>);

struct Inner {
    shard: Rc<Shard>,
    bucket: String,
    key: String,
    mapping: RefCell<Option<Arc<Mapping>>>,
    /// The lookup that is under way, or else the next one.
    lookup: RefCell<Rc<Lookup>>,
}

type Lookup = OnceCell<Result<Arc<Mapping>, ReadError>>;

impl CachedObject {
    /// Sends no request yet.
    pub fn new(shard: &Rc<Shard>, bucket: impl Into<String>, key: impl Into<String>) -> Self {
        let (shard, bucket, key) = (Rc::clone(shard), bucket.into(), key.into());
        let (mapping, lookup) = (RefCell::default(), RefCell::default());
        CachedObject(Rc::new(Inner { shard, bucket, key, mapping, lookup }))
    }

    /// Reads exactly a range. The caller bounds the reads in flight, and must not be a handler of the cache's calls.
    ///
    /// # Errors
    /// [`ReadError::Status`] with 404 if the object is missing, and with 416 if it ends before the range does.
    pub async fn read(&self, range: ByteRange) -> Result<Bytes, ReadError> {
        let ((reply, result), object) = (oneshot::channel(), Rc::clone(&self.0));
        // Only such a task may call other shards on the clients' lane.
        self.0.shard.spawn_caller(async move { drop(reply.send(object.read(range).await)) });
        result.await.unwrap_or(Err(ReadError::Stopping))
    }

    /// Starts to load a range into the cache, unless memory is short or the origin is in trouble. Failures are left for
    /// a read to find.
    ///
    /// If the version is not known yet, nothing starts, and the returned future does the work. The caller bounds these
    /// futures, and runs them with [`Shard::spawn_caller`].
    #[must_use]
    pub fn prefetch(&self, range: ByteRange) -> Option<impl Future<Output = ()> + use<>> {
        let object = Rc::clone(&self.0);
        let known = object.mapping.borrow().clone();
        if let Some(mapping) = known {
            object.begin_fills(mapping, range);
            return None;
        }
        Some(async move {
            let Inner { shard, bucket, key, .. } = &*object;
            if shard.origin.of(bucket).is_at_ease(NameRef { bucket, key })
                && let Ok(mapping) = object.look_up().await
            {
                object.begin_fills(mapping, range);
            }
        })
    }
}

impl Inner {
    /// Finds the version. Concurrent callers share the result, because the cache takes the object for mutable and would
    /// send a request for each of them.
    async fn look_up(&self) -> Result<Arc<Mapping>, ReadError> {
        let lookup = Rc::clone(&self.lookup.borrow());
        let find = || async {
            let result = find_version(&self.shard, &self.bucket, &self.key).await;
            self.lookup.take();
            result
        };
        lookup.get_or_init(find).await.clone()
    }

    fn begin_fills(&self, mapping: Arc<Mapping>, range: ByteRange) {
        if range.end <= mapping.length {
            fill::ahead::prepare_all(&self.shard, &mapping, &Signer::Node, range, range.len());
            self.mapping.replace(Some(mapping));
        }
    }

    async fn read(&self, range: ByteRange) -> Result<Bytes, ReadError> {
        for _ in 0..TRIES_MAX {
            let known = self.mapping.borrow().clone();
            let mapping = match known {
                Some(mapping) => mapping,
                None => self.look_up().await?,
            };
            if range.end > mapping.length {
                return Err(ReadError::Status(416));
            }
            self.mapping.replace(Some(Arc::clone(&mapping)));
            match read_version(&self.shard, mapping, range).await {
                Some(result) => return result,
                None => drop(self.mapping.take()),
            }
        }
        Err(ReadError::Unproven)
    }
}

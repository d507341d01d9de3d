//! The time by which maintenance takes steps that cannot be undone.
//!
//! One reading of the system's clock must not use up a grace period. So the lake keeps a *trusted time*, which advances
//! with the monotonic clock, and is stored so that it outlasts a restart. `trust` decides when it follows a jump of the
//! system's clock. The time for which the lake was stopped is such a jump too, since nothing tells the two apart.
//!
//! While the two clocks differ, each is used where it is the safer one: the earlier decides what is due, and the later
//! is recorded as the start of a grace period.

mod trust;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::TryStreamExt;
use nilas_base::{Clock, Monotonic, UnixMillis, human_duration};
use nilas_config::Config;
use nilas_origin::OriginSettings;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::sync::OnceCell;

use self::trust::Trust;
use crate::error::{Result, storage_failure};
use crate::state::STATE_OBJECT;
use crate::storage::Storage;

const OBJECT: &str = "_nilas/journal/clock.json";
/// A tick is `platform.maintenance_interval`, within these bounds.
const TICK_MIN: Duration = Duration::from_secs(1);
const TICK_MAX: Duration = Duration::from_secs(60);
/// Half of the difference that counts as a jump, so that a quick restart is none.
const TICKS_PER_WRITE: u32 = 5;
/// What S3 allows for signed requests.
const ORIGIN_SKEW_MAX_MS: u64 = 15 * 60_000;

/// The trusted time of one lake.
pub struct LakeClock {
    storage: Storage,
    system: Clock,
    pub(crate) tick: Duration,
    /// A local directory has no clock of its own.
    has_origin_clock: bool,
    /// With the moment for which it holds.
    trust: OnceCell<Mutex<(Trust, Monotonic)>>,
}

/// Both clocks at one moment, in milliseconds since 1970.
#[derive(Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) system_ms: i64,
    pub(crate) trusted_ms: i64,
}

impl LakeClock {
    /// Sends no request.
    pub fn new(config: &Config, storage: Storage) -> Self {
        let is_local = |it: &OriginSettings| matches!(it, OriginSettings::LocalDirectory(_));
        Self {
            storage,
            system: Clock::system(),
            tick: config.platform.maintenance_interval.clamp(TICK_MIN, TICK_MAX),
            has_origin_clock: !config.origins().any(is_local),
            trust: OnceCell::new(),
        }
    }

    /// A time that has passed by both clocks. It fails until the stored time has been read once.
    pub async fn earliest(&self) -> Result<UnixMillis, String> {
        let Reading { system_ms, trusted_ms } = self.read().await.map_err(|it| it.message)?;
        Ok(UnixMillis(system_ms.min(trusted_ms).max(0).cast_unsigned()))
    }

    /// The later of the two clocks. It waits for nothing.
    pub(crate) fn latest_ms(&self) -> i64 {
        match self.trust.get() {
            Some(trust) => self.advance(trust).0.trusted_ms.max(self.system_ms()),
            None => self.system_ms(),
        }
    }

    pub(crate) async fn read(&self) -> Result<Reading> {
        let trusted_ms = self.advance(self.loaded().await?).0.trusted_ms;
        Ok(Reading { system_ms: self.system_ms(), trusted_ms })
    }

    /// Stores the time, and follows the jumps that have lasted. It never returns.
    pub async fn run(&self) {
        let (mut ticks_to_write, mut reported) = (0, String::new());
        loop {
            let news = match self.step(ticks_to_write == 0).await {
                Ok(news) => {
                    ticks_to_write = (ticks_to_write + 1) % TICKS_PER_WRITE;
                    news
                }
                Err(error) => format!("the lake's time is not stored: {}", error.message),
            };
            if !news.is_empty() && news != reported {
                tracing::info!("{news}");
            }
            reported = news;
            tokio::time::sleep(self.tick).await;
        }
    }

    /// Returns what the operator should know, if anything.
    async fn step(&self, must_write: bool) -> Result<String> {
        let shared = self.loaded().await?;
        let trust = self.advance(shared).0;
        let written = if must_write || trust.has_jump() { self.write(trust).await } else { Ok(()) };
        let Some(probation) = trust.probation(self.tick) else {
            return written.map(|()| String::new());
        };
        if !trust.has_lasted(probation) {
            return Ok(format!(
                "the system's clock has jumped, or the lake was stopped; expiry and deletion count \
                 that time once the lake has run for {}",
                human_duration(probation)
            ));
        }
        // A full disk must not keep maintenance from freeing it, so a local origin needs no write.
        if self.has_origin_clock {
            written?;
            if self.modified_ms(&self.path()).await?.abs_diff(self.system_ms()) > ORIGIN_SKEW_MAX_MS
            {
                return Ok(String::from(
                    "the system's clock differs from the origin's, so expiry and deletion count \
                     only the time for which the lake runs; correct the clock",
                ));
            }
        }
        let trust = {
            let mut current = self.advance(shared);
            current.0.follow_jump(self.tick);
            current.0
        };
        self.write(trust).await.map(|()| String::new())
    }

    fn advance<'a>(
        &self,
        shared: &'a Mutex<(Trust, Monotonic)>,
    ) -> MutexGuard<'a, (Trust, Monotonic)> {
        let mut guard = shared.lock().unwrap_or_else(PoisonError::into_inner);
        let (trust, at) = &mut *guard;
        // The fraction of a millisecond is left for the next reading.
        let elapsed_ms = self.system.now().since(*at).as_millis() as u64;
        *at = at.after(Duration::from_millis(elapsed_ms));
        trust.advance(elapsed_ms.cast_signed(), self.system_ms(), self.tick);
        guard
    }

    async fn loaded(&self) -> Result<&Mutex<(Trust, Monotonic)>> {
        let load = || async { Ok(Mutex::new((self.load().await?, self.system.now()))) };
        self.trust.get_or_try_init(load).await
    }

    async fn load(&self) -> Result<Trust> {
        let (store, path) = (self.storage.uncached(), self.path());
        let failure = |error| storage_failure(&format!("read {path}"), &error);
        match store.get(&path).await {
            Err(object_store::Error::NotFound { .. }) => {}
            response => {
                let json = response.map_err(failure)?.bytes().await.map_err(failure)?;
                if let Ok(trust) = serde_json::from_slice(&json) {
                    return Ok(trust);
                }
            }
        }
        // A lake of an earlier release, or a copy, has something to lose. It goes on from its last commit.
        let mut files = store.list(Some(&self.storage.path("tables")));
        if files.try_next().await.map_err(failure)?.is_none() {
            return Ok(Trust::new(self.system_ms()));
        }
        match store.head(&self.storage.path(STATE_OBJECT)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(Trust::new(self.system_ms())),
            state => Ok(Trust::new(state.map_err(failure)?.last_modified.timestamp_millis())),
        }
    }

    async fn write(&self, trust: Trust) -> Result<()> {
        let (path, json) = (self.path(), serde_json::to_vec(&trust).expect("it has only numbers"));
        let written = self.storage.store().put(&path, json.into()).await;
        written.map(drop).map_err(|error| storage_failure(&format!("write {path}"), &error))
    }

    async fn modified_ms(&self, path: &Path) -> Result<i64> {
        let head = self.storage.uncached().head(path).await;
        let head = head.map_err(|error| storage_failure(&format!("read {path}"), &error))?;
        Ok(head.last_modified.timestamp_millis())
    }

    fn path(&self) -> Path {
        self.storage.path(OBJECT)
    }

    fn system_ms(&self) -> i64 {
        self.system.wall().0.cast_signed()
    }
}

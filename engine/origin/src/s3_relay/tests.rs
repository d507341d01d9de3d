//! End-to-end tests of the relay over sockets. The mock server verifies every signature, stores its
//! objects in a local directory, and injects faults.

mod fault;
mod relay;
mod secure;
mod shard;
mod stand_in;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use nilas_base::Clock;

use self::stand_in::MockS3;
use super::{S3Relay, Timeouts};
use crate::{Addressing, CredentialSource, Origin, S3Settings};

const SHORT_TIMEOUT: Duration = Duration::from_millis(1000);

fn keys(secret_key: &str) -> CredentialSource {
    CredentialSource::Keys {
        access_key: "origin-key".to_owned(),
        secret_key: secret_key.to_owned(),
        session_token: None,
    }
}

fn settings(stand_in: &MockS3, credentials: CredentialSource) -> S3Settings {
    S3Settings {
        endpoint: format!("http://{}", stand_in.address),
        region: "eu-north-1".to_owned(),
        addressing: Addressing::Path,
        credentials,
        ca_bundle: None,
        write_timeout: std::time::Duration::from_secs(300),
    }
}

fn relay_with(settings: &S3Settings) -> Arc<dyn Origin> {
    impatient(settings)
}

fn patient(settings: &S3Settings) -> Arc<S3Relay> {
    Arc::new(S3Relay::new(settings, Clock::system()).expect("well-formed settings"))
}

fn impatient(settings: &S3Settings) -> Arc<S3Relay> {
    let time_limits = Timeouts {
        read_first_byte: SHORT_TIMEOUT,
        write_first_byte: SHORT_TIMEOUT,
        body_idle: SHORT_TIMEOUT,
    };
    let relay = S3Relay::new(settings, Clock::system()).expect("well-formed settings");
    Arc::new(relay.with_timeouts(time_limits))
}

/// Waits until a response's connection is idle again. Another task returns it to the pool.
async fn rest(relay: &S3Relay) {
    while relay.pool.idle_connections() == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// A mock server with the bucket `lake`, and a relay to it.
async fn connected() -> (MockS3, Arc<dyn Origin>) {
    let stand_in = MockS3::start().await;
    let relay = relay_with(&settings(&stand_in, keys("origin-secret")));
    (stand_in, relay)
}

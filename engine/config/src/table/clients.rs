//! `[[credentials]]` and `[auth]`: who may send requests. `credential` reads and checks the items.

use std::path::PathBuf;

use nilas_base::{KIB, Secret};
use nilas_service::access::{Mode, Unproven};

use super::{Kind, key};
use crate::Settings;
use crate::typed::Choice;

section! {
    credentials {
        access_key = key(Kind::Text, None,
            "An access key that clients may sign with.");
        secret_key = key(Kind::Secret, None,
            "The secret key for that access key.");
        secret_key_file = key(Kind::Path, None,
            "A file that contains the secret key, instead of secret_key.");
        secret_key_env = key(Kind::Text, None,
            "The name of an environment variable that contains the secret key, instead of secret_key.");
        origin_access_key = key(Kind::Text, None,
            "s3: the access key that signs this client's origin requests, instead of the node's.");
        origin_secret_key | origin_secret_key_file = key(Kind::Secret, None,
            "s3: the secret key for origin_access_key.");
        mode = key(Mode::KIND, None,
            "Permissions. read_only: read and list objects. read_write: also write and delete them. admin (the default): \
             all operations.");
        buckets = key(Kind::Globs, None,
            "Buckets that this credential may access, as names or patterns. If empty, all buckets.");
        prefixes = key(Kind::Prefixes, None,
            "Folders that this credential may access: team means team/. With a final *, all keys that start with the rest. \
             If empty, all keys.");
        requests_per_second_max = key(Kind::Count { min: 1, max: 1_000_000_000 }, None,
            "Maximum requests per second; further requests get SlowDown.");
        bytes_per_second_max = key(Kind::Size { min: KIB, max: 1 << 50 }, None,
            "Maximum bytes per second, sent plus received; above it, requests get SlowDown.");
        requests_in_flight_max = key(Kind::Count { min: 1, max: 1_000_000 }, None,
            "Maximum number of concurrent requests; further requests get SlowDown.");
    }
}

section! {
    #[derive(Clone, Debug)]
    struct AuthConfig from auth(settings: &Settings) {
        credentials_file: Option<PathBuf> = key(Kind::Path, None,
            "A file with more [[credentials]], read again when it changes; see `nilas credential`.");
        session_secret | session_secret_file: Option<Secret> = key(Kind::Secret, None,
            "The secret that protects the catalog proxy's session credentials, and the continuation tokens of listings around \
             system objects: 32 or more random characters, the same on all nodes behind one endpoint. If unset, it is derived \
             from the cluster secret; without a cluster, a restart ends those sessions and listings. Scoped credentials and databases' passwords need it to be set.");
        exchange: bool = key(Kind::Boolean, Some("false"),
            "s3: whether `nilas session` may exchange a key that the origin accepts for session credentials. Needs \
             auth.session_secret.");
        anonymous: Unproven = key(Unproven::KIND, Some("deny"),
            "s3: how to handle unsigned requests. deny: refuse them. relay: forward them unsigned, so that the origin \
             decides.");
        sigv2: Unproven = key(Unproven::KIND, Some("deny"),
            "s3: how to handle Signature Version 2 requests that the node does not verify itself. deny: refuse them. relay: forward them unchanged; the origin \
             must know the client's key.");
    }
}

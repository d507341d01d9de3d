//! The Unix socket: its path is free, or was left behind by a dead node. Nothing is made yet.

use nilas_config::UnixSocketConfig;
use nilas_shards::Finding;

use super::fatal;
use crate::startup::socket_file;

/// Looks at the path, which `key` sets.
pub(super) fn probe(key: &str, config: &UnixSocketConfig) -> Option<Finding> {
    let error = socket_file::look(&config.path).err()?;
    let cause = format!("{key} {}: {error}.", config.path.display());
    let cure = error.cure().replace("server.unix_socket", key);
    Some(fatal(cause, "Clients would be unable to connect to the socket.", cure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_cannot_be_taken_is_told_with_its_cure() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| UnixSocketConfig { path: folder.path().join(name), mode: 0o660 };
        let probe = |socket: &UnixSocketConfig| probe("server.unix_socket", socket);
        assert_eq!(probe(&at("s3.sock")), None);
        assert!(!at("s3.sock").path.exists(), "nothing is made");
        let told = probe(&at("none/s3.sock")).expect("no such folder").to_string();
        for part in ["server.unix_socket", "none does not exist", "Create the directory"] {
            assert!(told.contains(part), "{part} is not in: {told}");
        }
        let _living =
            std::os::unix::net::UnixListener::bind(at("s3.sock").path).expect("it is free");
        let told = probe(&at("s3.sock")).expect("it is served").to_string();
        assert!(
            told.contains("another process is listening on it. ") && told.contains("Stop that"),
            "{told}"
        );
    }
}

//! `[block]`: its forms, and the error for each bad value or combination.
//! No test opens a store or contacts an origin.

use nilas_base::MIB;

use crate::Config;
use crate::tests::attempt;

const S3: &str =
    "[origin]\nkind = 's3'\nendpoint = 'http://127.0.0.1:1'\ncredentials = 'anonymous'\n";
const STORE: &str = "[write_back]\npath = 'store'\nbytes = '1GiB'\nlayout = 'lake/layout'\n";
const LOCATION: &str = "--block.location=s3://lake/a/devices";

fn load(arguments: &[&str]) -> Result<Config, String> {
    attempt(&format!("{S3}{STORE}"), &[], arguments).load()
}

#[test]
fn a_location_turns_block_devices_on() {
    assert_eq!(load(&[]).unwrap().block, None);
    for location in [LOCATION, "--block.location=lake/a/devices/"] {
        let block = load(&[location]).unwrap().block.unwrap();
        assert_eq!((block.bucket.as_str(), block.prefix.as_str()), ("lake", "a/devices/"));
        assert_eq!((block.dirty_bytes, block.delete_delay.as_secs()), (256 * MIB, 600));
    }
}

#[test]
fn settings_that_cannot_work_are_refused_with_the_remedy() {
    for (arguments, expected) in [
        (&["--block.listen=127.0.0.1:0"][..], "set block.location"),
        (&["--block.location=s3://lake"], "s3://BUCKET/PREFIX"),
        (&["--block.location=s3://lake/a/../b"], "s3://BUCKET/PREFIX"),
        (&[LOCATION, "--block.client_ca_bundle=b"], "set tls.certificate"),
        (&[LOCATION, "--block.client_crl=r"], "set block.client_ca_bundle"),
        (&[LOCATION, "--block.listen=127.0.0.1:9000"], "share a port"),
        (&[LOCATION, "--block.unix_socket=s", "--server.unix_socket=s"], "a path of its own"),
    ] {
        let error = load(arguments).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let error = attempt(S3, &[], &[LOCATION]).load().unwrap_err();
    assert!(error.contains("set write_back.path"), "{error}");
    assert!(attempt(STORE, &[], &[LOCATION]).config().block.is_some(), "at a local directory");
}

#[test]
fn a_listener_beyond_loopback_needs_client_certificates() {
    let open = [LOCATION, "--block.listen=0.0.0.0:10809"];
    let tls = ["--tls.certificate=c", "--tls.private_key=k"];
    let (bundle, optional) = (["--tls.client_ca_bundle=b"], ["--tls.client_auth=optional"]);
    for more in [Vec::new(), tls.to_vec(), [&tls[..], &bundle, &optional].concat()] {
        let error = load(&[&open[..], &more].concat()).unwrap_err();
        assert!(error.contains("NBD has no authentication"), "{error}");
    }
    assert!(load(&[&open[..], &tls, &bundle].concat()).is_ok());
    let own = load(&[&open[..], &tls, &["--block.client_ca_bundle=b"]].concat()).unwrap();
    assert!(own.block.unwrap().tls.unwrap().client_ca_bundle.is_some());
    assert_eq!(own.server.tls.unwrap().client_ca_bundle, None);
}

//! When a key is fetched again, and what requests get meanwhile.

use super::super::renewal::{RENEWAL_BEFORE_EXPIRY, RETRY_DELAY_MIN};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test]
async fn a_key_is_fetched_once_and_renewed_before_its_expiry_without_a_request() {
    let scene = scene(None, &[]);
    let keys = tokio::join!(scene.access_key(), scene.access_key(), scene.access_key());
    assert_eq!([keys.0, keys.1, keys.2], ["key-1"; 3]);
    scene.pass(HOUR - RENEWAL_BEFORE_EXPIRY - SECOND);
    assert_eq!(scene.access_key().await, "key-1");
    scene.pass(2 * SECOND);
    until(async || scene.state().issued == 2).await;
    until(async || scene.access_key().await == "key-2").await;
}

#[tokio::test]
async fn requests_do_not_wait_for_a_slow_renewal() {
    let scene = scene(None, &[CONTAINER]);
    scene.key().await;
    let _closed = scene.services.gate.lock().await;
    scene.pass(HOUR - SECOND);
    until(async || scene.requests().len() == 2).await;
    let key = tokio::time::timeout(Duration::ZERO, scene.access_key()).await;
    assert_eq!(key.as_deref(), Ok("key-1"));
}

#[tokio::test]
async fn a_short_lived_key_is_renewed_at_half_its_life() {
    let scene = scene(None, &[CONTAINER]);
    scene.state().life = 100 * SECOND;
    for _ in 0..50 {
        assert_eq!(scene.access_key().await, "key-1");
        scene.pass(SECOND);
    }
    until(async || scene.access_key().await == "key-2").await;
    assert_eq!(scene.requests().len(), 2);
}

#[tokio::test]
async fn steady_requests_do_not_prolong_a_failure() {
    let scene = scene(None, &[CONTAINER]);
    scene.state().is_down = true;
    for _ in 0..10 {
        assert!(scene.error().await.contains("OutOfOrder"));
        scene.state().is_down = false;
        scene.pass(RETRY_DELAY_MIN / 10);
    }
    assert_eq!(scene.access_key().await, "key-1");
    assert_eq!(scene.requests().len(), 2);
}

#[tokio::test]
async fn a_failed_renewal_leaves_the_old_key_while_it_lasts() {
    let scene = scene(None, &[]);
    assert_eq!(scene.access_key().await, "key-1");
    scene.state().is_down = true;
    let before = scene.requests().len();
    scene.pass(HOUR - 100 * SECOND);
    until(async || scene.requests().len() > before).await;
    assert_eq!(scene.access_key().await, "key-1");
    scene.pass(101 * SECOND);
    let error = scene.error().await;
    assert!(error.contains("OutOfOrder") && error.contains("AWS_ACCESS_KEY_ID"), "{error}");
    scene.state().is_down = false;
    assert_eq!(scene.error().await, error, "a failure is kept for a moment");
    scene.pass(RETRY_DELAY_MIN);
    assert_eq!(scene.access_key().await, "key-2");
}

#[tokio::test]
async fn a_cancelled_request_does_not_cancel_the_fetch() {
    let scene = scene(None, &[CONTAINER]);
    let closed = scene.services.gate.lock().await;
    tokio::select! {
        _ = scene.key() => panic!("the source has not responded"),
        () = until(async || scene.requests().len() == 1) => {}
    }
    drop(closed);
    assert_eq!(scene.access_key().await, "key-1");
    assert_eq!(scene.requests().len(), 1);
}

#[tokio::test]
async fn a_rejected_key_is_replaced_at_most_once_a_second() {
    let scene = scene(None, &[CONTAINER]);
    let first = scene.key().await;
    let second = scene.credentials.replace(&first).await.expect("a new key");
    assert_eq!(second.access_key, "key-2");
    assert_eq!(scene.credentials.replace(&second).await, None);
    scene.pass(RETRY_DELAY_MIN);
    assert_eq!(scene.credentials.replace(&first).await.as_ref(), Some(&second));
    assert_eq!(scene.credentials.replace(&second).await.unwrap().access_key, "key-3");
}

#[tokio::test]
async fn only_instance_metadata_may_serve_an_expired_key() {
    let (container, instance) = (scene(None, &[CONTAINER]), scene(None, &[]));
    container.state().life = Duration::ZERO;
    instance.state().life = Duration::ZERO;
    assert!(container.error().await.contains("the new key already expired at 20"));
    assert_eq!([instance.access_key().await, instance.access_key().await], ["key-1"; 2]);
}

#[tokio::test]
async fn a_rotated_credentials_file_is_read_again_and_never_gives_way_to_the_machine() {
    let scene = scene(None, &[]);
    scene.write("credentials", &format!("[default]\n{}", static_keys("old")));
    let old = scene.key().await;
    scene.write("credentials", "");
    assert_eq!(scene.credentials.replace(&old).await, None);
    assert_eq!(scene.access_key().await, "old");
    scene.write("credentials", &format!("[default]\n{}", static_keys("new")));
    scene.pass(SECOND);
    until(async || scene.access_key().await == "new").await;
    scene.write("credentials", &format!("[default]\n{}", static_keys("newer")));
    scene.pass(Duration::ZERO);
    until(async || scene.access_key().await == "newer").await;
    assert_eq!(scene.requests(), [""; 0]);
}

#[tokio::test]
async fn rotated_token_files_are_read_again() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("token");
    let file = path.to_str().unwrap();
    for variables in [
        [WEB_IDENTITY[0], ("AWS_WEB_IDENTITY_TOKEN_FILE", file)],
        [CONTAINER, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file)],
    ] {
        let scene = scene(None, &variables);
        for (number, token) in ["first-token", "second-token"].into_iter().enumerate() {
            std::fs::write(&path, format!("\u{feff}{token}\r\n")).unwrap();
            scene.pass(HOUR);
            scene.key().await;
            let request = &scene.requests()[number];
            assert!(request.trim_end_matches(['"', ')', ' ']).ends_with(token), "{request}");
        }
    }
}

//! Tables are found although the catalog does not list them.

use super::*;

fn including(stub: &Stub, patterns: &[&str]) -> CatalogSettings {
    CatalogSettings { include: patterns.iter().map(|it| Glob::new(it)).collect(), ..settings(stub) }
}

fn is_listing(request: &ReceivedRequest) -> bool {
    request.path.ends_with("/namespaces") || request.path.ends_with("/tables")
}

#[tokio::test]
async fn named_tables_load_and_stay_whatever_listings_return() {
    let errors = [401, 403, 404, 405, 406, 500, 501].map(|status| Reply::error(status, "no"));
    for reply in errors.into_iter().chain([Reply::json(json!({"namespaces": []}))]) {
        let status = reply.status;
        let stub = lake_but(TWO, move |it| is_listing(it).then(|| reply.clone())).await;
        let settings = including(&stub, &["a.one", "a.b.two"]);
        assert!(probe(&settings).await.is_ok(), "{status}");
        let mut watch = watch(CatalogSettings { listing_interval: POLL, ..settings });
        assert_eq!(watch.names(2).await, ["a.b.two", "a.one"], "{status}");
        watch.until("listings", |it| it.count(CatalogCount::Listings) >= 3).await;
        let counts = [CatalogCount::Failures, CatalogCount::TablesGone].map(|it| watch.count(it));
        assert_eq!(counts, [0, 0], "{status}");
    }
}

#[tokio::test]
async fn a_named_table_does_not_wait_for_a_slow_listing() {
    let stub = lake_but(TWO, |it| is_listing(it).then(|| Reply::error(500, "").later(NEVER))).await;
    let settings = CatalogSettings { request_timeout: NEVER, ..including(&stub, &["a.one", "*"]) };
    assert_eq!(watch(settings).names(1).await, ["a.one"]);
}

#[tokio::test]
async fn a_named_table_is_found_when_it_is_created_and_again_after_a_drop() {
    // Either the poll or the listing interval must suffice.
    for (poll_interval, listing_interval) in [(POLL, NEVER), (NEVER, POLL)] {
        let exists = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&exists);
        let stub = lake_but(TWO, move |request| match request.path.as_str() {
            "/v1/config" => None,
            _ if is_listing(request) => Some(Reply::error(403, "no")),
            _ => (!shared.load(Ordering::SeqCst)).then(|| Reply::error(404, "no such table")),
        });
        let stub = stub.await;
        let settings = including(&stub, &["a.one"]);
        assert!(probe(&settings).await.is_err());
        let mut watch = watch(CatalogSettings { poll_interval, listing_interval, ..settings });
        watch.until("polls", |it| it.count(CatalogCount::Polls) >= 2).await;
        for _ in 0..2 {
            assert!(watch.catalogs.snapshots()[0].tables.is_empty());
            exists.store(true, Ordering::SeqCst);
            assert_eq!(watch.seen().await.table, table("a.one"));
            assert_eq!(watch.catalogs.snapshots()[0].tables.len(), 1);
            exists.store(false, Ordering::SeqCst);
            watch.catalogs.hint("lake", table("a.one"));
            assert!(matches!(watch.next().await, CatalogEvent::TableGone { .. }));
        }
    }
}

#[tokio::test]
async fn a_named_table_that_is_excluded_is_never_requested() {
    let stub = lake_but(TWO, |_| None).await;
    let exclude = vec![Glob::new("*.one")];
    let mut watch = watch(CatalogSettings { exclude, ..including(&stub, &["a.one", "a.b.two"]) });
    assert_eq!(watch.names(1).await, ["a.b.two"]);
    watch.until("polls", |it| it.count(CatalogCount::Polls) >= 3).await;
    assert_eq!(stub.count("/v1/namespaces/a/tables/one"), 0);
}

#[tokio::test]
async fn a_named_table_with_a_dot_in_its_name_is_found_by_listing() {
    let stub = lake_but(TWO, |request| match request.path.as_str() {
        "/v1/namespaces/a/tables" => {
            Some(Reply::json(json!({"identifiers": [{"namespace": ["a"], "name": "x.y"}]})))
        }
        "/v1/namespaces/a/tables/x.y" => Some(Reply::json(json!({"metadata": {}}))),
        _ => None,
    });
    let stub = stub.await;
    let mut watch = watch(including(&stub, &["a.x.y"]));
    assert_eq!(watch.seen().await.table.name, "x.y");
    watch.until("polls", |_| stub.count("/v1/namespaces/a/tables/x.y") >= 3).await;
    let guesses = stub.count("/v1/namespaces/a%1Fx/");
    watch.until("polls", |_| stub.count("/v1/namespaces/a/tables/x.y") >= 10).await;
    assert!(stub.count("/v1/namespaces/a%1Fx/") <= guesses + 1, "the wrong guess is dropped");
}

#[tokio::test]
async fn the_namespace_of_a_pattern_is_listed_although_namespaces_cannot_be() {
    let refuse =
        |it: &ReceivedRequest| (it.path == "/v1/namespaces").then(|| Reply::error(403, "no"));
    let stub = lake_but(TWO, refuse).await;
    let settings = including(&stub, &["a.b.t*"]);
    assert!(probe(&settings).await.is_ok());
    assert_eq!(watch(settings).names(1).await, ["a.b.two"]);
    for (pattern, expected) in [("*.two", "namespaces in \"\""), ("typo.*", "tables in \"typo\"")] {
        let settings = including(&stub, &[pattern]);
        assert!(probe(&settings).await.is_err(), "{pattern}");
        let mut watch = watch(settings);
        while !watch.trouble().await.1.contains(expected) {}
    }
}

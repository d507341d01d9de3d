//! The write-back commands against a scripted admin port.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::thread::JoinHandle;

use clap::Parser;

use super::*;
use crate::exit::Exit;

#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: WriteBackCommand,
}

/// A healthy status with one policy in this state, and these fields changed.
pub(crate) fn page(state: &str, changes: Value) -> Value {
    let mut page = json!({
        "revision": 7, "problem": null, "tolerate": 1, "geometry": null,
        "policies": [{"bucket": "lake", "prefix": "db/", "state": state, "multipart": true}],
        "backlog": {}, "stuck": [], "unavailable_partitions": [], "degraded_partitions": [],
        "stores": [store("a", "ok"), store("b", "ok")],
    });
    for (field, value) in changes.as_object().unwrap() {
        page[field] = value.clone();
    }
    let has_all_partitions = page["unavailable_partitions"] == json!([]);
    page["is_backlog_complete"] =
        json!(has_all_partitions && page["problem"].is_null() && page["layout_doubt"].is_null());
    page
}

pub(crate) fn store(node: &str, state: &str) -> Value {
    json!({"node": node, "store": "00000000000000ab", "state": state, "bytes": 4096, "used_bytes": 1024})
}

/// Sends these responses in order, and returns each request's path below [`PATH`] and its body.
fn serve(listener: TcpListener, responses: Vec<(u16, Value)>) -> JoinHandle<Vec<String>> {
    let exchange = move |(status, body): (u16, Value)| {
        let mut socket = BufReader::new(listener.accept().unwrap().0);
        let head: Vec<String> =
            (&mut socket).lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
        let length = head.iter().find_map(|it| it.strip_prefix("content-length: "));
        let mut sent = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        socket.read_exact(&mut sent).unwrap();
        let body = body.to_string();
        let length = body.len();
        write!(socket.get_mut(), "HTTP/1.1 {status} -\r\nContent-Length: {length}\r\n\r\n{body}")
            .unwrap();
        let path = head[0].split(' ').nth(1).unwrap().strip_prefix(PATH).unwrap();
        format!("{path}{}", String::from_utf8(sent).unwrap())
    };
    std::thread::spawn(move || responses.into_iter().map(exchange).collect())
}

/// Runs a command, which must use up exactly these responses. Also returns its POSTs.
async fn run(line: &str, responses: &[(u16, Value)]) -> (Result<String, Failure>, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("nilas {line} --admin http://{}", listener.local_addr().unwrap());
    let server = serve(listener, responses.to_vec());
    let result = Arguments::try_parse_from(line.split(' ')).unwrap().command.run(false).await;
    let requests = server.join().unwrap().into_iter().filter(|it| !it.is_empty());
    (result.map(|report| report.text), requests.collect())
}

fn unavailable(reason: &str) -> (u16, Value) {
    (503, json!({"error": reason}))
}

#[test]
fn bad_arguments_are_refused_with_the_right_form() {
    for (line, expected) in [
        ("enable lake/db/*", "takes no *"),
        ("enable https://lake/db/", "s3://BUCKET/KEY"),
        ("enable lake --geometry 4,2", "--geometry"),
        ("enable lake --tolerate many", "--tolerate"),
        ("discard s3://lake/", "the key is missing"),
    ] {
        let parsed = Arguments::try_parse_from(format!("nilas {line}").split(' '));
        let error = parsed.err().expect(line).to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[tokio::test]
async fn enable_sends_its_options_and_waits_until_the_policy_is_active() {
    let responses = [
        (200, json!({"warnings": []})),
        (200, page("announced", json!({}))),
        (200, page("active", json!({"tolerate": 2}))),
    ];
    let (text, sent) = run("enable s3://lake/db/ --tolerate 2 --geometry 2,3,4", &responses).await;
    assert!(
        text.unwrap().contains("active for lake/db/. Acknowledged writes survive the loss of 2")
    );
    let body: Value = serde_json::from_str(sent[0].strip_prefix("/enable").unwrap()).unwrap();
    assert_eq!(
        body,
        json!({"bucket": "lake", "prefix": "db/", "tolerate": 2, "geometry": "2,3,4"})
    );
}

#[tokio::test]
async fn enable_fails_if_the_origin_is_refused_or_the_policy_is_drained() {
    let (result, _) = run("enable lake/db/", &[(400, json!({"error": "it is versioned"}))]).await;
    assert!(result.unwrap_err().message.ends_with("it is versioned"));
    let responses = [(200, json!({})), (200, page("draining", json!({})))];
    let (result, _) = run("enable lake/db/", &responses).await;
    assert!(result.unwrap_err().message.contains("drained before it became active"));
}

#[test]
fn enable_names_the_members_that_it_waits_for() {
    let stores = [store("a", "ok"), store("b", "missing"), store("c\n", "unknown")];
    let reasons = wait::activation_reasons(&page("announced", json!({"stores": stores})));
    assert_eq!(reasons.len(), 3);
    assert!(reasons[1].contains("member b, which has no store"), "{reasons:?}");
    assert!(reasons[2].contains(r"member c\n, which does not respond"), "{reasons:?}");
}

#[tokio::test]
async fn flush_is_repeated_while_the_backlog_shrinks_and_fails_when_it_does_not() {
    let round = |keys: u64| {
        let backlog = json!({"dirty_keys": keys, "stuck_keys": 1});
        [unavailable("timed out"), (200, page("active", json!({"backlog": backlog})))]
    };
    let mut responses = [9, 8, 7, 6, 5].map(round).concat();
    responses.push((200, json!({})));
    let (text, sent) = run("flush lake/db/", &responses).await;
    assert_eq!(text.unwrap(), "The origin has all earlier writes under lake/db/.");
    assert_eq!(sent, [r#"/flush{"bucket":"lake","prefix":"db/"}"#; 6]);

    let (result, _) = run("flush", &[9; 4].map(round).concat()).await;
    let message = result.unwrap_err().message;
    assert!(message.contains("no progress: timed out") && message.contains("Stuck keys: 1"));
}

#[tokio::test]
async fn drain_ends_only_when_a_valid_layout_lacks_the_policy() {
    let responses = [
        (200, json!({})),
        (200, page("draining", json!({"backlog": {"dirty_bytes": 5}}))),
        (200, page("", json!({"policies": [], "problem": "the layout is missing"}))),
        unavailable("the node is starting"),
        (200, page("", json!({"policies": []}))),
    ];
    let (text, sent) = run("drain", &responses).await;
    assert!(text.unwrap().contains("can be used without Nilas"));
    assert_eq!(sent, ["/drain{}"]);

    let responses = [(200, json!({})), (200, page("active", json!({})))];
    let (text, _) = run("drain lake/other/", &responses).await;
    assert!(text.unwrap().ends_with("Other policies remain."));
    let (result, _) = run("drain lake/db/", &responses).await;
    assert!(result.unwrap_err().message.contains("enabled during the drain"));
}

#[test]
fn drain_says_when_it_waits_for_unresolved_attempts_or_stuck_keys() {
    assert!(wait::drain_reasons(&page("draining", json!({}))).is_empty());
    let backlog = json!({"unresolved": 1, "stuck_keys": 2});
    let reasons = wait::drain_reasons(&page("draining", json!({"backlog": backlog})));
    assert!(reasons[0].contains("cache.ambiguous_write_hold"), "{reasons:?}");
    assert!(reasons[1].contains("nilas write-back discard"), "{reasons:?}");
}

#[tokio::test]
async fn discard_and_accept_loss_give_up_only_what_is_named() {
    let status = (200, page("active", json!({"unavailable_partitions": [3, 17]})));
    let done = (200, json!({}));
    let (_, sent) = run("discard lake/db/a --yes", &[status.clone(), done.clone()]).await;
    assert_eq!(sent, [r#"/discard{"bucket":"lake","key":"db/a"}"#]);
    let forecast = (200, json!({"logs": [{"number": 3, "remains": "nothing"}]}));
    let responses = [status.clone(), forecast.clone(), done.clone()];
    let (_, sent) = run("accept-loss 17 --yes", &responses).await;
    assert_eq!(sent, ["/loss", r#"/accept-loss{"partition":17}"#]);
    let refusal = (200, json!({"logs": [{"number": 3, "refusal": "b is running"}]}));
    let (result, sent) = run("accept-loss --yes", &[status.clone(), refusal]).await;
    assert_eq!(result.unwrap_err().message, "nothing was changed: b is running");
    assert_eq!(sent, ["/loss"]);

    let (result, _) = run("accept-loss 4 --yes", std::slice::from_ref(&status)).await;
    assert_eq!(result.unwrap_err().exit, Exit::Failed);
    let (result, sent) =
        run("accept-loss --yes", &[status, forecast, unavailable("no origin"), done]).await;
    assert_eq!(sent.len(), 3);
    let message = result.unwrap_err().message;
    assert!(
        message.contains("for 1 partition, but") && message.contains("partition 3: "),
        "{message}"
    );
}

#[test]
fn status_shows_the_backlog_and_each_problem_and_escapes_keys() {
    let healthy = status::status_text(&page("active", json!({})));
    assert!(healthy.contains("complete") && !healthy.contains("problem"), "{healthy}");
    let changes = json!({
        "geometry": Geometry { data: 4, parity: 2, quorum: 5 },
        "backlog": {"dirty_keys": 2, "dirty_bytes": 2048, "oldest_age_ms": 89_500, "stuck_keys": 1},
        "stuck": [{"bucket": "lake", "key": "db/\x1b[2J", "reason": "403\nAccessDenied"}],
        "unavailable_partitions": [3, 17],
        "stores": [store("a", "failed"), store("b", "missing")],
        "old_members": "a release older than 0.3.0 runs on c",
    });
    let text = status::status_text(&page("active", changes));
    for part in [
        "2 keys, 2 KiB, oldest 1m30s",
        "geometry 4,2,5",
        "reduced: 2 unavailable partitions, only 0 working stores",
        r"lake/db/\u{1b}[2J  403\nAccessDenied",
        "These partitions are unavailable: 3, 17.",
        "The store of a has failed.",
        "Member b has no store.",
        "Members cannot work together: a release older than 0.3.0 runs on c.",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let halted = status::status_text(&page("", json!({"policies": [], "problem": "no layout"})));
    assert!(halted.contains("unusable: no layout.") && !halted.contains("No policy"), "{halted}");
}

#[test]
fn status_calls_the_backlog_empty_only_if_it_is_known() {
    assert_eq!(backlog::backlog_text(&page("active", json!({}))), "empty");
    for unknown in [
        page("active", json!({"unavailable_partitions": [3]})),
        page("", json!({"policies": [], "problem": "no layout"})),
        page("", json!({"policies": [], "layout_doubt": "why"})),
        Value::Null,
    ] {
        let text = status::status_text(&unknown);
        assert!(text.contains("unknown") && !text.contains("empty"), "{text}");
    }
}

//! Tests of reading `deployment.toml`.

use proptest::prelude::*;
use serde_json::json;

use super::*;

const HEAD: &str = "name = 'hourly'\nmain = 'worker.py'\n";
const BODY: &str = r#"secrets = ["API_KEY"]
timeout = "1m30s"
env = { REGION = "eu" }

[[trigger]]
cron = "0  * * * *"
timezone = "Europe/Berlin"
start = 2026-01-01
catchup = "sequential"

[[trigger]]
queue = "orders"

[output.totals]
table = "shop.totals"
columns = ["hour timestamp", "amount decimal(18,2)"]

[grants]
read = [
  "shop.orders",
]
hosts = ["API.example.com:443"]
"#;
const CONTAINER_HEAD: &str = "name = 'api'\nkind = 'container'\nimage = 'example.com/api:1'\n";
const CONTAINER_BODY: &str = r#"command = ["serve", "-v"]
port = 80
health = "/healthz?deep=1"
shape = "stateful"
idle = "1m30s"
public = true
volume = "/data/"
writable = ["/var//cache", "/tmp", "/var/cache/", "/data2"]
grants = { databases = ["app"] }
"#;

#[test]
fn a_record_has_its_stored_form_however_the_file_was_saved() {
    let stored = json!({
        "name": "hourly", "kind": "worker", "main": "worker.py", "placement": "local",
        "network": "isolated", "secrets": ["API_KEY"], "env": {"REGION": "eu"},
        "timeout_ms": 90_000, "memory_bytes": 512 << 20, "cpu": 1.0, "attempts": 5, "concurrency": 1,
        "triggers": [
            {"kind": "cron", "cron": "0 * * * *", "timezone": "Europe/Berlin",
             "start": "2025-12-31T23:00:00Z", "catchup": "sequential"},
            {"kind": "queue", "queue": "orders", "batch": 100},
        ],
        "outputs": {"totals": {"table": "shop.totals",
                               "columns": ["hour timestamp", "amount decimal(18,2)"]}},
        "grants": {"read": ["shop.orders"], "write": [], "queues": [],
                   "hosts": [{"name": "api.example.com", "port": 443}]},
    });
    let text = format!("{HEAD}{BODY}");
    for saved in [format!("\u{feff}{}", text.replace('\n', "\r\n")), text] {
        let (record, lines) = parse(saved.as_bytes()).unwrap();
        assert_eq!(json!(record), stored);
        assert_eq!(lines.error("grants.read.0", "x").to_string(), "deployment.toml:22: x");
        assert_eq!(lines.error("trigger.1", "x").to_string(), "deployment.toml:13: x");
    }
}

#[test]
fn each_mistake_is_reported_with_its_line_and_what_to_change() {
    for (body, line, advice) in [
        ("timeot = '1m'", 3, "did you mean timeout?"),
        ("lookback = '1w'", 3, "as in \"6d\", or \"all\""),
        ("lookback = '6d'", 3, "needs a cron trigger"),
        ("timeout = 15", 3, "such as \"15m\""),
        ("memory = '512'", 3, "such as \"512MiB\""),
        ("cpu = nan", 3, "number of cores"),
        ("attempts = 0", 3, "from 1 to 100"),
        ("attempts = 1.5", 3, "whole number"),
        ("name = 'again'", 3, "not valid TOML"),
        ("image = 'x'\nkind = 'service'", 4, "must be \"worker\" or \"container\""),
        ("kind = 'database'", 3, "nilas db create"),
        ("port = 80", 3, "set kind = \"container\""),
        ("placement = 'k8s'", 3, "or \"kubernetes\""),
        ("grants.databases = ['a-b',\n'a_b']", 4, "both set NILAS_DATABASE_A_B_URL"),
        ("secrets = 'A'", 3, "must be a list"),
        ("secrets = [\n'A',\n'../b']", 5, "as in API_KEY"),
        ("secrets = ['A']\nenv.A = 'x'", 4, "also in secrets"),
        ("env.NILAS_TOKEN = 'x'", 3, "reserves"),
        ("env.A = \"\\u0000\"", 3, "zero byte"),
        ("[env]\ntimeout = '1m'", 4, "move it up"),
        ("[grants]\nattempts = 1", 4, "move it up"),
        ("[trigger]\ncron = '@daily'", 3, "[[trigger]]"),
        ("[[trigger]]\ncron = '@daily'\nqueue = 'q'", 3, "exactly one"),
        ("[[trigger]]\nqueue = 'q'\ncatchup = 'none'", 5, "unknown key"),
        ("[[trigger]]\ncron = '@daily'\ncatchup = true", 5, "or \"parallel\""),
        ("[[trigger]]\ncron = '@daily'\ntimezone = 'Berlin'", 5, "IANA"),
        ("[[trigger]]\ncron = '@daily'\nstart = 08:00:00", 5, "a date or time"),
        ("[[trigger]]\ncron = '@daily'\n[[trigger]]\ncron = '@hourly'", 5, "one schedule"),
        ("[[trigger]]\ncron = '0 25 * * *'", 4, "is invalid"),
        ("[[trigger]]\nevent = 'shop.*'", 4, "exact value"),
        ("[output]\ntable = 'a.b'", 3, "[output.NAME]"),
        ("[output.\"../a\"]\ntable = 'a.b'", 3, "not a valid name"),
        ("\n[output.a]\ncolumns = []", 4, "table is missing"),
        ("[output.a]\ntable = 'nilas_sys.logs'", 4, "another namespace"),
        ("[output.a]\ntable = 'a.b'\ncolumns = ['a int, b int']", 5, "not one column"),
        ("[grants]\nread = ['orders']", 4, "NAMESPACE.TABLE"),
        ("[grants]\nhosts = ['https://example.com']", 4, "without a scheme"),
    ] {
        assert_refused(&format!("{HEAD}{body}"), line, advice);
    }
}

#[test]
fn a_container_has_its_stored_form() {
    let (record, _) = parse(format!("{CONTAINER_HEAD}{CONTAINER_BODY}").as_bytes()).unwrap();
    let stored = json!({
        "image": {"reference": "example.com/api:1", "digest": ""}, "files": null,
        "command": ["serve", "-v"], "port": 80, "health": "/healthz?deep=1", "shape": "stateful",
        "replicas_max": 1, "requests_per_replica": 16, "idle_ms": 90_000, "public": true,
        "writable": ["/var/cache", "/data2"], "volume": "/data", "on_idle": "suspend",
        "websockets": "proxy",
    });
    assert_eq!(json!(record)["container"], stored);
    assert_eq!(json!(record)["grants"]["databases"], json!(["app"]));
}

#[test]
fn each_mistake_of_a_container_is_reported_with_its_line_and_what_to_change() {
    for (body, line, advice) in [
        ("main = 'server.py'", 4, "either image or main"),
        ("replica_max = 2", 4, "did you mean replicas_max?"),
        ("[[trigger]]\ncron = '@daily'", 4, "only for workers"),
        ("port = '8080:80'", 4, "from 1 to 65535"),
        ("env.PORT = '80'", 4, "use the key port"),
        ("command = 'serve -v'", 4, "must be a list"),
        ("health = 'http://localhost/healthz'", 4, "such as \"/healthz\""),
        ("health = \"/a\\r\\nHost: b\"", 4, "such as \"/healthz\""),
        ("health = '/a#b'", 4, "such as \"/healthz\""),
        ("public = 'false'", 4, "without quotes"),
        ("callers = ['worker/orders']", 4, "deployment/NAME"),
        ("idle = '0'", 4, "such as \"5m\""),
        ("replicas_max = 0", 4, "from 1 to 1000"),
        ("volume = '/data'", 4, "needs shape"),
        ("shape = 'stateful'\nreplicas_max = 2", 5, "one instance"),
        ("shape = 'stateful'\nvolume = '/srv/api:/data'", 5, "within the container"),
        ("shape = 'stateful'\nvolume = '/tmp/data'", 5, "outside /tmp"),
        ("shape = 'stateful'\nvolume = '/a/b'\nwritable = ['/a']", 6, "overlaps /a/b"),
        ("writable = ['/']", 4, "within the container"),
        ("writable = ['/a/../proc']", 4, "within the container"),
        ("writable = ['//proc/./sys']", 4, "reserves /proc"),
        ("[grants]\npublic = true", 5, "move it up"),
        ("[env]\nshape = 'stateful'", 5, "move it up"),
    ] {
        assert_refused(&format!("{CONTAINER_HEAD}{body}"), line, advice);
    }
    assert_refused("kind = 'container'\nname = 'my_api_'", 2, "use \"my-api\"");
    assert_refused("kind = 'container'\nname = 'api'", 1, "add image");
}

#[test]
fn a_login_in_an_image_is_refused_and_not_repeated() {
    let parsed = |image| parse(CONTAINER_HEAD.replace("example.com/api:1", image).as_bytes());
    for image in ["ci:hunter2@example.com/api", "https://ci:a/@hunter2@example.com/api@sha256:0"] {
        let error = parsed(image).unwrap_err().to_string();
        assert!(error.contains("skopeo login") && !error.contains("hunter2"), "{error}");
    }
    for image in ["example.com/api:1@sha256:0", "oci:/srv/job@2/api", "docker-archive:@a/b.tar"] {
        parsed(image).unwrap();
    }
}

fn assert_refused(text: &str, line: usize, advice: &str) {
    let error = parse(text.as_bytes()).unwrap_err().to_string();
    assert!(error.starts_with(&format!("deployment.toml:{line}: ")), "{text}: {error}");
    assert!(error.contains(advice), "{text}: {error}");
}

proptest! {
    #[test]
    fn an_edited_file_is_refused_at_one_of_its_lines_or_can_be_stored(
        (head, body) in prop::sample::select(vec![(HEAD, BODY), (CONTAINER_HEAD, CONTAINER_BODY)]),
        start in any::<prop::sample::Index>(),
        removed in 0..8_usize,
        inserted in "[\\[\\]\"'=.,#\n a0é-]{0,3}",
    ) {
        let start = start.index(body.len());
        let end = body.len().min(start + removed);
        let text = format!("{head}{}{inserted}{}", &body[..start], &body[end..]);
        match parse(text.as_bytes()) {
            Ok((record, _)) => {
                prop_assert_eq!(serde_json::from_value::<Record>(json!(record)).unwrap(), record);
            }
            Err(error) => {
                let line: usize = error.to_string().split(':').nth(1).unwrap().parse().unwrap();
                prop_assert!((3..=text.lines().count() + 1).contains(&line), "{}", error);
            }
        }
    }
}

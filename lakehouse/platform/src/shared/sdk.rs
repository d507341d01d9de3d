//! The Python and JavaScript SDKs, embedded so that a run needs nothing installed.

macro_rules! python {
    ($name:literal) => {
        (
            concat!("python/nilas/", $name),
            include_str!(concat!("../../../../sdk/python/nilas/", $name)),
        )
    };
}

macro_rules! node {
    ($name:literal) => {
        (
            concat!("node_modules/nilas/", $name),
            include_str!(concat!("../../../../sdk/typescript/", $name)),
        )
    };
}

/// A configuration file with which AWS SDKs renew their credentials through the Python SDK.
pub(crate) const AWS_CONFIG: &str = "python/aws-config";

/// The path of each file within the directory that a run sees, and its text.
pub(crate) const FILES: &[(&str, &str)] = &[
    (AWS_CONFIG, "[default]\ncredential_process = python3 -m nilas._aws\n"),
    python!("__init__.py"),
    python!("__main__.py"),
    python!("_aws.py"),
    python!("_client.py"),
    python!("_context.py"),
    python!("_error.py"),
    python!("_feed.py"),
    python!("_http.py"),
    python!("_json.py"),
    python!("_keys.py"),
    python!("_output.py"),
    python!("_queue.py"),
    python!("_renewal.py"),
    python!("_state.py"),
    python!("_table.py"),
    python!("_values.py"),
    node!("package.json"),
    node!("src/client.js"),
    node!("src/context.js"),
    node!("src/ending.js"),
    node!("src/feed.js"),
    node!("src/http.js"),
    node!("src/index.js"),
    node!("src/json.js"),
    node!("src/keys.js"),
    node!("src/options.js"),
    node!("src/queue.js"),
    node!("src/renewal.js"),
    node!("src/run.js"),
    node!("src/state.js"),
    node!("src/table.js"),
    node!("src/values.js"),
];

//! Checks the dependencies in `cargo metadata` against the layers of docs/ARCHITECTURE.md, and keeps
//! `unsafe` in the modules that may use it.

use std::path::Path;

use serde_json::Value;

use super::source::{Source, words};
use super::{Finding, TextFile};

/// Each package and its layer. A package may depend only on lower layers, never on its own. A package
/// that is not listed is refused.
const LAYERS: &[(&str, u8)] = &[
    ("nilas-base", 0),
    ("nilas-shards", 1),
    ("nilas-net", 2),
    ("nilas-iceberg", 2),
    ("nilas-ec", 2),
    ("nilas-origin", 3),
    ("nilas-service", 4),
    ("nilas-catalog-client", 4),
    ("nilas-config", 5),
    (DASHBOARD, NODE),
    ("nilas-cache", NODE),
    ("nilas-tables", 7),
    ("nilas-durable", 7),
    ("nilas-write-back", 8),
    ("nilas-wal", 8),
    ("nilas-block", 8),
    ("nilas-engine", 9),
    ("nilas-checks", SIMULATOR),
    ("nilas-tools", TOOLS),
    ("nilas-lab", TOOLS + 1),
    ("nilas-demo", TOOLS),
    ("nilas-perf", TOOLS),
    ("nilas-sim", SIMULATOR),
];

/// The packages in `lakehouse/`, which are built without the node, as the node is without them.
const LAKEHOUSE: &[(&str, u8)] = &[
    ("nilas-search", 2),
    ("nilas-http", NODE),
    ("nilas-query", 7),
    ("nilas-catalog", 7),
    ("nilas-launcher", 7),
    ("nilas-platform", 8),
];

/// The lowest layer of the node. Those below it are shared with the other processes.
const NODE: u8 = 6;
/// Shared too, although it is above the configuration. Its layer keeps it from depending on the node.
const DASHBOARD: &str = "nilas-dashboard";
/// Tools may depend on every layer, and the node depends on no tool.
const TOOLS: u8 = 11;
/// Below the tools, so that they can use the simulator.
const SIMULATOR: u8 = 10;

/// Where `unsafe` may be written.
const UNSAFE_PATHS: [&str; 3] =
    ["shards/src/sys", "shards/src/sys.rs", "lakehouse/query/src/memory/allocator.rs"];

pub(super) fn check(metadata: &Value) -> Vec<Finding> {
    let root = metadata["workspace_root"].as_str().unwrap_or("");
    let packages = metadata["packages"].as_array().map_or(&[][..], Vec::as_slice);
    packages.iter().flat_map(|package| check_package(package, root)).collect()
}

fn check_package(package: &Value, root: &str) -> Vec<Finding> {
    let name = package["name"].as_str().unwrap_or("");
    let manifest = package["manifest_path"].as_str().unwrap_or("");
    let path = Path::new(manifest).strip_prefix(root).unwrap_or(Path::new(manifest));
    let Some(layer) = layer_of(name) else {
        let text = format!("`{name}` has no layer: add it to tools/checks/src/tidy/layers.rs");
        return vec![Finding::failure(path, 0, text)];
    };
    let dependencies = package["dependencies"].as_array().map_or(&[][..], Vec::as_slice);
    let inner = dependencies.iter().filter(|dependency| dependency["path"].is_string());
    let wrong = inner.filter_map(|dependency| {
        let used = dependency["name"].as_str().unwrap_or("");
        let reason = refusal(name, layer, used)?;
        Some(format!("`{name}` must not depend on `{used}`, which {reason}"))
    });
    wrong.map(|text| Finding::failure(path, 0, text)).collect()
}

/// Why the package `name`, of this layer, may not depend on `used`.
fn refusal(name: &str, layer: u8, used: &str) -> Option<&'static str> {
    // A crate may test itself through a dev-dependency on itself.
    if used == name {
        return None;
    }
    let Some(below) = layer_of(used).filter(|below| *below < layer) else {
        return Some("is not in a lower layer");
    };
    let is_shared = below < NODE || used == DASHBOARD;
    match (is_lakehouse(name), is_lakehouse(used)) {
        (true, false) if !is_shared => Some("is part of the node"),
        (false, true) if !is_shared || layer < TOOLS => Some("is part of the lakehouse"),
        _ => None,
    }
}

fn is_lakehouse(name: &str) -> bool {
    LAKEHOUSE.iter().any(|(package, _)| *package == name)
}

fn layer_of(name: &str) -> Option<u8> {
    LAYERS.iter().chain(LAKEHOUSE).find(|(package, _)| *package == name).map(|(_, layer)| *layer)
}

/// Finds `unsafe` outside those modules, or inside them without a comment that says why it is sound.
pub(super) fn check_unsafe(file: &TextFile) -> Vec<Finding> {
    if !file.is_rust() || file.path.starts_with("net/fuzz") {
        return Vec::new();
    }
    let source = Source::new(&file.text);
    let is_allowed = UNSAFE_PATHS.iter().any(|path| file.path.starts_with(path));
    let mut findings = Vec::new();
    for (start, _) in words(&source.code).filter(|(_, word)| *word == "unsafe") {
        let line = source.line(start);
        if !is_allowed {
            let text = "`unsafe` is allowed only in shards::sys and the allocator of nilas-query: add a safe wrapper there";
            findings.push(Finding::failure(&file.path, line, text));
        } else if !noted(&file.text, line) {
            findings.push(Finding::failure(
                &file.path,
                line,
                "say why this is sound: `// SAFETY: …`",
            ));
        }
    }
    findings
}

/// How far above an `unsafe` its safety comment may be.
const NOTE_LINES_MAX: usize = 12;

fn noted(text: &str, line: usize) -> bool {
    let from = line.saturating_sub(NOTE_LINES_MAX);
    let above = text.lines().skip(from).take(line - from);
    above.into_iter().any(|line| line.contains("SAFETY") || line.contains("# Safety"))
}

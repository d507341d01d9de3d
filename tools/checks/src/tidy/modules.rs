//! Keeps the layers within the two large programs, as docs/ARCHITECTURE.md draws them.
//! A top-level module may use only those of lower layers, and none of its own layer.

use super::source::{Source, words};
use super::{Finding, TextFile};

/// Each source folder with its layers, from the top.
const FOLDERS: [(&str, &[&str]); 3] = [
    (
        "lakehouse/platform/src",
        &[
            "main",
            "server",
            "routes",
            "products hints",
            "workers containers databases maintenance",
            "shared",
        ],
    ),
    (
        "lakehouse/query/src",
        &[
            "main",
            "server relocate",
            "http",
            "flight vectors",
            "rows",
            "sql",
            "graph ingest",
            "search",
            "write",
            "scan",
            "service",
            "operators",
            "lakehouse",
            "memory text",
            "error type_names",
        ],
    ),
    (
        "lakehouse/query/src/sql",
        &["statements", "planning", "rewrites", "passes", "builtins", "syntax"],
    ),
];

pub(super) fn check(file: &TextFile) -> Vec<Finding> {
    FOLDERS.iter().flat_map(|(folder, layers)| check_within(file, folder, layers)).collect()
}

fn check_within(file: &TextFile, folder: &str, layers: &[&str]) -> Vec<Finding> {
    let Some(path) = file.path.strip_prefix(folder).ok().and_then(|path| path.to_str()) else {
        return Vec::new();
    };
    let layer_of = |name: &str| layers.iter().position(|it| it.split(' ').any(|it| it == name));
    let module = path.split(['/', '.']).next().unwrap_or_default();
    let Some(layer) = layer_of(module) else {
        let text = format!("`{module}` has no layer: add it to tools/checks/src/tidy/modules.rs");
        return vec![Finding::failure(&file.path, 0, text)];
    };
    let source = Source::new(&file.text);
    let to_root = "super::".repeat(path.split('/').count());
    let inner = folder.split_once("/src").map_or("", |(_, inner)| inner);
    let from_crate = format!("crate{}::", inner.replace('/', "::"));
    let mut findings = Vec::new();
    for (start, _) in words(&source.code) {
        let rest = &source.code[start..];
        let Some(rest) = rest.strip_prefix(&from_crate).or_else(|| rest.strip_prefix(&to_root))
        else {
            continue;
        };
        for used in first_segments(rest) {
            if used != module && layer_of(used).is_some_and(|other| other <= layer) {
                let text =
                    format!("`{module}` must not use `{used}`, which is not in a lower layer");
                findings.push(Finding::failure(&file.path, source.line(start), text));
            }
        }
    }
    findings
}

/// `a` for `a::b`, and `a` and `d` for `{a::{b, c}, d}`.
fn first_segments(path: &str) -> Vec<&str> {
    let mut segments = Vec::new();
    let mut depth = 0;
    for (at, character) in path.char_indices() {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        let begins_path = at == 0 || (character == ',' && depth == 1);
        if begins_path
            && let Some((offset, word)) = words(&path[at..]).next()
            && !path[at..at + offset].contains('}')
        {
            segments.push(word);
        }
        if depth == 0 {
            break;
        }
    }
    segments
}

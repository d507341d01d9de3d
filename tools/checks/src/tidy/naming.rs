//! Names of files: no `mod.rs`, and no catch-all names such as `utils`.

use super::{Finding, TextFile};

/// Names that say nothing, and what to do instead.
const NAMES_AVOIDED: &[(&str, &str)] = &[
    ("mod", "use `name.rs` beside the folder `name/`"),
    ("utils", "put each function in the module that it serves"),
    ("util", "put each function in the module that it serves"),
    ("common", "name what is shared, or move it to `base`"),
    ("helpers", "name what it helps with"),
    ("helper", "name what it helps with"),
    ("manager", "name what it holds or decides: a registry, a pool, a plan"),
    ("misc", "give each topic its own module"),
    ("types", "keep a type beside the code that uses it"),
    ("constants", "keep a number beside what it limits"),
    ("traits", "keep a trait beside its first user"),
];

pub(super) fn check(file: &TextFile) -> Vec<Finding> {
    let parts = file.path.iter().filter_map(|part| part.to_str());
    let stems = parts.map(|part| part.split('.').next().unwrap_or(part));
    let mut findings = Vec::new();
    for stem in stems {
        for (avoided, instead) in NAMES_AVOIDED {
            if stem == *avoided || stem.ends_with(&format!("_{avoided}")) {
                let text = format!("`{stem}` is not allowed as a name: {instead}");
                findings.push(Finding::failure(&file.path, 0, text));
            }
        }
    }
    findings
}

//! Finds the files that alone decide which packages a deployment gets, so that other edits install nothing.
//! An installation can also read the code, through a local package or a script. Whatever is not recognised here is
//! assumed to do so, and is installed for each version.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use serde_json::Value;
use sha2::{Digest, Sha256};

use super::dependencies;

const PIP_INCLUDES: [&str; 4] = ["-r", "-c", "--requirement", "--constraint"];
/// Options of pip whose value, if they have one, is not a path.
const PIP_PLAIN_OPTIONS: [&str; 8] = [
    "--hash",
    "--no-binary",
    "--no-index",
    "--only-binary",
    "--pre",
    "--prefer-binary",
    "--require-hashes",
    "--trusted-host",
];
/// Both installers take a name with one of these for a file.
const ARCHIVE_ENDINGS: [&str; 7] = [".whl", ".zip", ".tar", ".tgz", ".tbz", ".txz", ".tlz"];
pub(super) const NPM_FILES: [&str; 4] =
    ["package.json", "package-lock.json", "npm-shrinkwrap.json", ".npmrc"];
/// What npm runs when it installs a project's packages.
const NPM_SCRIPTS: [&str; 8] = [
    "preinstall",
    "install",
    "postinstall",
    "prepublish",
    "preprepare",
    "prepare",
    "postprepare",
    "dependencies",
];
const NPM_SECTIONS: [&str; 5] =
    ["dependencies", "devDependencies", "optionalDependencies", "peerDependencies", "overrides"];

/// The files' contents, by their paths in the code.
#[derive(Default)]
pub(super) struct Manifests(BTreeMap<PathBuf, Vec<u8>>);

impl Manifests {
    /// `None` if there is nothing to install, or if the result may depend on other files.
    pub(super) fn read(code: &Path) -> Option<Manifests> {
        let mut manifests = Manifests::default();
        for installer in dependencies::installers(code) {
            match installer.program {
                "npm" => manifests.add_npm(code)?,
                _ => manifests.add_pip(code)?,
            }
        }
        (!manifests.0.is_empty()).then_some(manifests)
    }

    /// Names the packages. `digest` has whatever else they depend on. Deployments share none, since a new one should
    /// get the current versions of what it does not pin.
    pub(super) fn key(&self, deployment: &str, mut digest: Sha256) -> String {
        digest.update(Sha256::digest(deployment));
        for (path, content) in &self.0 {
            digest.update(Sha256::digest(path.as_os_str().as_encoded_bytes()));
            digest.update(Sha256::digest(content));
        }
        hex::encode(digest.finalize())
    }

    pub(super) fn write(&self, code: &Path) -> io::Result<()> {
        for (path, content) in &self.0 {
            let path = code.join(path);
            fs::create_dir_all(path.parent().unwrap_or(code))?;
            fs::write(path, content)?;
        }
        Ok(())
    }

    pub(super) fn into_contents(self) -> Vec<Vec<u8>> {
        self.0.into_values().collect()
    }

    fn add_pip(&mut self, code: &Path) -> Option<()> {
        let mut pending = vec![PathBuf::from("requirements.txt")];
        while let Some(path) = pending.pop() {
            if !path.components().all(|it| matches!(it, Component::Normal(_))) {
                return None;
            }
            if self.0.contains_key(&path) {
                continue;
            }
            let content = fs::read(code.join(&path)).ok()?;
            let included = pip_includes(&nilas_base::decode_text(&content).ok()?)?;
            pending.extend(included.iter().map(|it| path.with_file_name(it)));
            self.0.insert(path, content);
        }
        Some(())
    }

    fn add_npm(&mut self, code: &Path) -> Option<()> {
        let manifest: Value =
            serde_json::from_slice(&fs::read(code.join(NPM_FILES[0])).ok()?).ok()?;
        // Prisma's package generates its client from the project's schema.
        let inputs = ["node_modules", "binding.gyp", "prisma", "schema.prisma"];
        if inputs.iter().any(|it| code.join(it).exists())
            || ["workspaces", "prisma"].iter().any(|it| manifest.get(it).is_some())
            || NPM_SCRIPTS.iter().any(|it| manifest["scripts"].get(it).is_some())
            || NPM_SECTIONS.iter().any(|it| names_local_package(&manifest[it]))
        {
            return None;
        }
        for name in NPM_FILES.iter().filter(|it| code.join(it).exists()) {
            self.0.insert(PathBuf::from(name), fs::read(code.join(name)).ok()?);
        }
        Some(())
    }
}

/// The files that a requirements file includes. `None` if it may name any other file.
fn pip_includes(text: &str) -> Option<Vec<String>> {
    let mut included = Vec::new();
    for line in text.lines() {
        let words = line.split_whitespace().take_while(|it| !it.starts_with('#'));
        let mut words =
            words.flat_map(|it| it.splitn(if it.starts_with('-') { 2 } else { 1 }, '='));
        while let Some(word) = words.next() {
            if PIP_INCLUDES.contains(&word) {
                let file = words.next()?;
                if !is_remote(file) {
                    included.push(file.trim_start_matches("./").to_owned());
                }
            } else if word.starts_with('-') {
                if !PIP_PLAIN_OPTIONS.contains(&word) && !is_remote(words.next()?) {
                    return None;
                }
            } else if may_be_local(word) {
                return None;
            }
        }
    }
    Some(included)
}

fn names_local_package(versions: &Value) -> bool {
    match versions {
        Value::String(version) => !version.starts_with("npm:") && may_be_local(version),
        Value::Object(members) => members.values().any(names_local_package),
        _ => false,
    }
}

fn is_remote(word: &str) -> bool {
    word.contains("://") && !word.contains("file:")
}

fn may_be_local(word: &str) -> bool {
    let has_mark =
        ["/", "file:", "link:", "${"].iter().chain(&ARCHIVE_ENDINGS).any(|it| word.contains(it));
    !is_remote(word) && (has_mark || word.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const REMOTE: &[&str] = &[
        "pandas[excel]>=2.1 ; python_version >= '3.9'  # see ./notes",
        "a==1 \\\n  --hash=sha256:ab",
        "b @ https://index.test/b.whl",
        "--extra-index-url=https://index.test/simple",
        "--trusted-host index.test",
        "",
    ];
    const LOCAL: &[&str] = &[
        ".",
        ".[all]",
        "-e lib",
        "-elib",
        "lib/",
        "a-1.tar.gz",
        "-f wheels",
        "a @ file:///a",
        "${LIB}",
    ];

    fn key(files: &[(&str, &str)]) -> Option<String> {
        let code = tempfile::tempdir().unwrap();
        let files =
            files.iter().map(|(path, text)| (PathBuf::from(path), text.as_bytes().to_vec()));
        Manifests(files.collect()).write(code.path()).unwrap();
        Manifests::read(code.path()).map(|it| it.key("name", Sha256::new()))
    }

    #[test]
    fn included_files_count_and_the_code_does_not() {
        let with = |pins, code| {
            let top = ("requirements.txt", "-r ./more/a.txt\n-r requirements.txt");
            key(&[top, ("more/a.txt", "--constraint=b.txt"), ("more/b.txt", pins), ("a.py", code)])
                .unwrap()
        };
        assert_eq!(with("a==1", "1"), with("a==1", "2"));
        assert_ne!(with("a==1", "1"), with("a==2", "1"));
    }

    #[test]
    fn npm_packages_are_reused_unless_they_can_read_the_code() {
        for (manifest, is_reused) in [
            (r#"{"dependencies": {"@a/b": "~1.2"}, "scripts": {"start": "node ."}}"#, true),
            (r#"{"dependencies": {"a": "file:lib"}}"#, false),
            (r#"{"dependencies": {}, "overrides": {"a": {"b": "./b"}}}"#, false),
            (r#"{"dependencies": {}, "scripts": {"postinstall": "tsc"}}"#, false),
            (r#"{"workspaces": ["a"]}"#, false),
        ] {
            assert_eq!(key(&[("package.json", manifest)]).is_some(), is_reused, "{manifest}");
        }
    }

    proptest! {
        #[test]
        fn one_local_requirement_rules_out_reuse(
            mut lines in prop::collection::vec(select(REMOTE), 0..6),
            local in select(LOCAL),
            place: prop::sample::Index,
            end in "\r?\n",
        ) {
            prop_assert_eq!(pip_includes(&lines.join(&end)), Some(Vec::new()));
            lines.insert(place.index(lines.len() + 1), local);
            prop_assert_eq!(pip_includes(&lines.join(&end)), None);
        }
    }
}

//! The keys that an origin may take a key for. To S3 a key is an opaque string, but origins that keep objects in files,
//! and proxies in front of any origin, treat it as a path: `a//b`, `/a/b`, `a/./b`, `a/c/../b` and `a\b` can all be `a/b`.

use nilas_ec::partition::Name;

/// Whether an origin may take a key for another one.
pub(crate) fn is_ambiguous(key: &str) -> bool {
    key.contains('\\') || key.split('/').any(|segment| matches!(segment, "" | "." | ".."))
}

/// What a bucket and key may mean as a path, without duplicates. `..` can lead to another bucket, and an empty key stands
/// for the bucket itself.
pub(crate) fn meanings(bucket: &str, key: &str) -> Vec<Name> {
    if !is_ambiguous(bucket) && !is_ambiguous(key) {
        return vec![Name::new(bucket, key)];
    }
    let path = format!("{bucket}/{key}");
    let mut names = Vec::new();
    for separators in [&['/'][..], &['/', '\\']] {
        // In a URL, `..` removes an empty segment (RFC 3986, 5.2.4). In a file's path, it removes the name before that.
        for keeps_empty in [false, true] {
            let name = resolve(path.split(separators).filter(|it| keeps_empty || !it.is_empty()));
            if !names.contains(&name) {
                names.push(name);
            }
        }
    }
    names
}

fn resolve<'a>(segments: impl Iterator<Item = &'a str>) -> Name {
    let mut kept = Vec::new();
    for segment in segments {
        match segment {
            "." => {}
            ".." => {
                kept.pop();
            }
            _ => kept.push(segment),
        }
    }
    kept.retain(|segment| !segment.is_empty());
    match kept.split_first() {
        Some((bucket, key)) => Name::new(bucket, &key.join("/")),
        None => Name::new("", ""),
    }
}

/// Whether `directory` is the bucket of an object, or a directory above it. Both are results of [`meanings`].
pub(crate) fn is_directory_of(directory: &Name, object: &Name) -> bool {
    let rest = object.key.strip_prefix(&directory.key);
    directory.bucket == object.bucket
        && (directory.key.is_empty() || rest.is_some_and(|rest| rest.starts_with('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_path_has_it_among_its_meanings() {
        let spellings = ["a/b", "a//b", "/a/b", "a/b/", "a/./b", "a/c/../b", r"a\b", "a//../b"];
        for key in spellings.into_iter().chain([r"c\d/../a/b", "../lake/a/b", "a/c//../b"]) {
            assert!(meanings("lake", key).contains(&Name::new("lake", "a/b")), "{key}");
        }
        assert_eq!(meanings("other", "../../lake/a"), [Name::new("lake", "a")]);
        assert_eq!(meanings("lake", "a/..b/c."), [Name::new("lake", "a/..b/c.")]);
    }

    #[test]
    fn a_directory_ends_at_a_slash() {
        let is_above = |key| is_directory_of(&Name::new("lake", key), &Name::new("lake", "ab/c"));
        assert!(is_above("") && is_above("ab") && !is_above("a") && !is_above("ab/c"));
    }
}

//! Where each path that a table names is read, and what it becomes.
//! Files outside the lake's location move into the copy too, since it could otherwise delete the original's.

use super::Result;
use super::store::damaged;

const SCHEMES: [&str; 3] = ["s3://", "s3a://", "s3n://"];

/// Old and new prefixes, of which the first that matches counts.
type Rules = Vec<[String; 2]>;

pub(super) struct Paths {
    pub(super) moves: Rules,
    reads: Rules,
    reserved: String,
}

/// One file at the source and at the destination.
pub(super) struct Route {
    pub(super) from: String,
    pub(super) to: String,
}

impl Paths {
    /// The lake is at `source`, and its paths were `written_for` that or another location. `id` is the destination's,
    /// and keeps its outside files apart from those that an earlier copy has brought in.
    pub(super) fn new(written_for: &str, source: &str, destination: &str, id: &str) -> Paths {
        let mut roots = [written_for, source];
        // One may lie within the other.
        roots.sort_by_key(|root| std::cmp::Reverse(root.len()));
        let (mut moves, mut reads) = (Rules::new(), Rules::new());
        for scheme in SCHEMES {
            for root in roots {
                let old = format!("{scheme}{}/", without_scheme(root));
                moves.push([old.clone(), format!("{destination}/")]);
                reads.push([old, format!("{source}/")]);
            }
            moves.push([scheme.to_owned(), format!("{destination}/external/{id:.8}/")]);
            // At another object store, the former bucket's name may belong to a stranger.
            reads.push([
                format!("{scheme}{}/", bucket(written_for)),
                format!("s3://{}/", bucket(source)),
            ]);
            reads.push([scheme.to_owned(), "s3://".to_owned()]);
        }
        Paths { moves, reads, reserved: format!("{destination}/_nilas/") }
    }

    /// Text that is not a path in a bucket stays as it is.
    pub(super) fn moved(&self, path: &str) -> String {
        apply(&self.moves, path).unwrap_or_else(|| path.to_owned())
    }

    pub(super) fn moved_folder(&self, path: &str) -> String {
        let mut moved = self.moved(&format!("{path}/"));
        moved.pop();
        moved
    }

    pub(super) fn route(&self, path: &str) -> Result<Route> {
        let (Some(from), Some(to)) = (apply(&self.reads, path), apply(&self.moves, path)) else {
            return Err(damaged(path, "it does not begin with s3://"));
        };
        // Some object stores drop empty segments and resolve dots.
        let segments: Vec<_> = without_scheme(&to).split('/').filter(|it| !it.is_empty()).collect();
        let is_reserved = segments.join("/").starts_with(without_scheme(&self.reserved));
        if is_reserved || segments.iter().any(|it| [".", ".."].contains(it)) {
            return Err(damaged(
                path,
                "a table's file must not be in _nilas/, or have a dot segment",
            ));
        }
        Ok(Route { from, to })
    }

    /// Whether the paths from `lower` to `upper` keep their order, because one rule moves them all.
    pub(super) fn keeps_order(&self, lower: &str, upper: &str) -> bool {
        for [old, _] in &self.moves {
            if lower.starts_with(old) {
                return upper.starts_with(old);
            }
            if (lower..=upper).contains(&old.as_str()) {
                return false;
            }
        }
        false
    }
}

fn apply(rules: &Rules, path: &str) -> Option<String> {
    rules.iter().find_map(|[old, new]| Some(format!("{new}{}", path.strip_prefix(old.as_str())?)))
}

pub(super) fn without_scheme(path: &str) -> &str {
    path.split_once("://").map_or(path, |(_, rest)| rest)
}

fn bucket(location: &str) -> &str {
    without_scheme(location).split('/').next().unwrap_or_default()
}

pub(super) fn is_within(path: &str, folder: &str) -> bool {
    let rest = without_scheme(path).strip_prefix(without_scheme(folder));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PATH: &str = "s3a?://b/[abc/]{0,5}";

    #[test]
    fn a_table_cannot_name_the_lakes_own_objects() {
        let paths = Paths::new("s3://a/old", "s3://a/old", "s3://b/new", "1");
        for path in
            ["s3://a/old/_nilas/lake.json", "s3://a/old//_nilas/x", "s3://a/old/../x", "file:///x"]
        {
            assert!(paths.route(path).is_err(), "{path}");
        }
        assert_eq!(paths.route("s3://a/older/x").unwrap().to, "s3://b/new/external/1/a/older/x");
    }

    proptest! {
        #[test]
        fn an_adoption_stays_in_its_location_and_can_be_repeated(path in PATH, new in "s3://b/(a|bb|b/a)") {
            let paths = Paths::new("s3://b/b", &new, &new, "1");
            let moved = paths.moved(&path);
            prop_assert!(is_within(&moved, &new));
            prop_assert_eq!(paths.moved(&moved), moved);
        }

        #[test]
        fn bounds_that_are_kept_still_hold(mut three in [PATH, PATH, PATH]) {
            let paths = Paths::new("s3://b/b", "s3://b/b", "s3://c/d", "1");
            three.sort();
            if paths.keeps_order(&three[0], &three[2]) {
                prop_assert!(three.map(|it| paths.moved(&it)).is_sorted());
            }
        }
    }
}

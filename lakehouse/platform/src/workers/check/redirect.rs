//! Replaces the names of tables in SQL. It knows only comments, strings and dotted names.

use crate::shared::tables::TableName;

const WRITES: [&str; 5] = ["insert", "update", "delete", "merge", "truncate"];

/// The statement with each `NAMESPACE.TABLE` or `CATALOG.NAMESPACE.TABLE` for which `replacement` has another name.
pub(super) fn redirect(sql: &str, replacement: impl Fn(TableName) -> Option<String>) -> String {
    let tokens: Vec<&str> = tokens(sql).collect();
    let mut result = String::new();
    let joins = |left: &&str, right: &&str| {
        (*left == "." && is_identifier(right)) || (is_identifier(left) && *right == ".")
    };
    for name in tokens.chunk_by(joins) {
        // A column may follow the table, so this tries three parts and then two, each with its dots.
        let found = [5, 3].into_iter().find_map(|length| {
            let text: String = name.get(..length)?.iter().map(|part| folded(part)).collect();
            Some((replacement(text.parse().ok()?)?, length))
        });
        let (new_name, length) = found.unwrap_or_default();
        result += &new_name;
        result += &name[length..].concat();
    }
    result
}

/// Whether a statement changes rows.
pub(super) fn is_write(sql: &str) -> bool {
    let mut words = tokens(sql).filter(|token| is_identifier(token)).map(folded);
    match words.next() {
        Some(first) if first == "with" => words.any(|word| WRITES.contains(&&*word)),
        first => first.is_some_and(|word| WRITES.contains(&&*word)),
    }
}

/// The first word of a statement, in lower case.
pub(super) fn verb(sql: &str) -> String {
    tokens(sql).find(|token| is_identifier(token)).map(folded).unwrap_or_default()
}

fn folded(token: &str) -> String {
    if token.starts_with('"') { token.to_owned() } else { token.to_ascii_lowercase() }
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_' || character == '$'
}

fn is_identifier(token: &str) -> bool {
    token.starts_with(|first| first == '"' || is_word(first))
}

/// Words, quoted text, comments and single characters, which together are all of `sql`.
fn tokens(mut sql: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let until = |start: usize, end: &str| {
            sql[start..].find(end).map_or(sql.len(), |it| start + it + end.len())
        };
        let length = match sql.chars().next()? {
            '-' if sql.starts_with("--") => until(2, "\n"),
            '/' if sql.starts_with("/*") => until(2, "*/"),
            quote @ ('\'' | '"') => {
                let mut length = 0;
                // A doubled quote continues the text.
                while sql[length..].starts_with(quote) {
                    length = until(length + 1, &sql[..1]);
                }
                length
            }
            first if is_word(first) => sql.find(|it| !is_word(it)).unwrap_or(sql.len()),
            first => first.len_utf8(),
        };
        let (token, rest) = sql.split_at(length);
        sql = rest;
        Some(token)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn redirected(sql: &str) -> String {
        redirect(sql, |name| (name.namespace == ["a"] && name.table == "t").then(|| "NEW".into()))
    }

    #[test]
    fn only_whole_names_outside_strings_and_comments_are_replaced() {
        assert_eq!(redirected(r#"A.T, lake."a".t, (a.t.id), a.t.*"#), "NEW, NEW, (NEW.id), NEW.*");
        let others = r#"a.t2 ba.t "A".t t.id "a.t" 'it''s a.t' /* a.t */ -- a.t"#;
        assert_eq!(redirected(others), others);
    }

    #[test]
    fn writes_are_told_from_reads() {
        assert!(is_write("-- select\n MERGE INTO a.t"));
        assert!(is_write("WITH x AS (SELECT 1) INSERT INTO a.t SELECT * FROM x"));
        assert!(!is_write(r#"WITH x AS (SELECT 'insert' AS "delete") SELECT * FROM x"#));
    }

    proptest! {
        #[test]
        fn text_without_the_name_is_unchanged(sql in "[-bté.'\"/* \n]{0,40}") {
            prop_assert_eq!(redirected(&sql), sql);
        }
    }
}

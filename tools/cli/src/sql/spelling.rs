//! Translates between what the user of `nilas ingest` types and what the HTTP API takes and says.
//! The server's advice names URL parameters, and the name of a table in a URL keeps its letter case.

/// The options of an upload that have a flag of the same name.
const OPTIONS: [&str; 15] = [
    "comment",
    "create",
    "date_format",
    "decimal",
    "delimiter",
    "encoding",
    "escape",
    "format",
    "header",
    "null",
    "quote",
    "range",
    "sheet",
    "short_rows",
    "text",
];
/// Advice that the command has no flag for.
const NOT_AVAILABLE: [&str; 2] =
    [", or give the request a default schema", ", or give the request a default catalog"];

/// The message with flags in place of parameters. Values from the file, which are in quotes, stay.
pub(super) fn with_flags(message: &str) -> String {
    let message = NOT_AVAILABLE.iter().fold(message.to_owned(), |it, part| it.replace(part, ""));
    let (mut is_quoted, mut previous) = (false, "");
    let words = message.split(' ').map(|word| {
        let follows_option = std::mem::replace(&mut previous, word) == "option";
        let (name, rest) = word.split_at(word.find(['=', ',', ';']).unwrap_or(word.len()));
        let is_option =
            !is_quoted && OPTIONS.contains(&name) && (follows_option || rest.starts_with('='));
        is_quoted ^= word.replace("\\\\", "").replace("\\\"", "").matches('"').count() % 2 == 1;
        match name {
            _ if !is_option => word.to_owned(),
            "create" | "short_rows" => {
                format!("--{}{}", name.replace('_', "-"), rest.trim_start_matches("=true"))
            }
            _ => format!("--{}{rest}", name.replace('_', "-")),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// A table's name as SQL reads it: in lower case, except within double quotes. A catalog's name stays
/// as it is, since the configuration may have capitals in it.
pub(super) fn as_in_sql(name: &str) -> String {
    let (mut is_quoted, mut dots, mut folded) = (false, Vec::new(), String::new());
    for (offset, character) in name.char_indices() {
        is_quoted ^= character == '"';
        if character == '.' && !is_quoted {
            dots.push((offset, folded.len()));
        }
        match is_quoted {
            true => folded.push(character),
            false => folded.extend(character.to_lowercase()),
        }
    }
    match dots[..] {
        [(typed_end, folded_end), _, ..] => {
            format!("{}{}", &name[..typed_end], &folded[folded_end..])
        }
        _ => folded,
    }
}

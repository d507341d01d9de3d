//! The ways to write request headers. An error describes what was found, and never contains a value.

use nilas_catalog_client::RequestHeaders;
use toml::de::DeValue;

/// Reads `name=value` pairs separated by commas.
pub(super) fn parse_text(text: &str) -> Result<RequestHeaders, String> {
    let mut headers = RequestHeaders::default();
    for pair in text.split(',').filter(|pair| !pair.trim().is_empty()) {
        headers.add_encoded(pair)?;
    }
    Ok(headers)
}

/// Reads a table of verbatim values, a list of pairs, or pairs in one string.
pub(super) fn parse_toml(value: &DeValue<'_>) -> Result<RequestHeaders, String> {
    let mut headers = RequestHeaders::default();
    match value {
        DeValue::Table(table) => {
            for (name, value) in table {
                headers.add(name.get_ref(), text(value.get_ref())?)?;
            }
        }
        DeValue::Array(pairs) => {
            pairs.iter().try_for_each(|pair| headers.add_encoded(text(pair.get_ref())?))?;
        }
        other => return parse_text(text(other)?),
    }
    Ok(headers)
}

fn text<'a>(value: &'a DeValue<'_>) -> Result<&'a str, String> {
    match value {
        DeValue::String(text) => Ok(text),
        DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str()),
        _ => Err("a header that is not a string".to_owned()),
    }
}

/// Reads a file with one header on each line. Blank lines and comments are skipped; an error names its line.
pub(super) fn parse_lines(file: &str) -> Result<RequestHeaders, String> {
    let mut headers = RequestHeaders::default();
    for (number, line) in (1..).zip(file.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            headers.add_encoded(line).map_err(|found| format!("{found} on line {number}"))?;
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_a_file_is_one_header_and_errors_name_their_line() {
        assert_eq!(parse_lines("# tenant\r\n\r\nX-A: a, b=c\r\n"), parse_text("X-A=a%2C b=c"));
        assert_eq!(
            parse_lines("A: 1\nB: 2\nC 3\n"),
            Err("a header without a value on line 3".to_owned())
        );
    }
}

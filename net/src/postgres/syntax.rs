//! Splits a connection string into keywords and values, by libpq's rules for the keyword and URI
//! forms. For compatibility, strings in the subset that release 28b3ed13 accepted keep the meaning
//! that they had in that release.

use std::iter::Peekable;
use std::str::Chars;

use super::Invalid;

const SUBSET_KEYWORDS: [&str; 6] = ["host", "port", "user", "sslmode", "sslrootcert", "dbname"];

/// The settings of a string, in order.
#[derive(Default)]
pub(super) struct Pairs {
    pairs: Vec<(String, String)>,
    /// Whether the string is in the subset, which has its own defaults.
    pub(super) is_subset: bool,
}

impl Pairs {
    /// The last value of a keyword. An empty one counts as none.
    pub(super) fn get(&self, keyword: &str) -> Option<&str> {
        let (_, value) = self.pairs.iter().rfind(|(name, _)| name == keyword)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    pub(super) fn keywords(&self) -> impl Iterator<Item = &str> {
        self.pairs.iter().map(|(name, _)| name.as_str())
    }

    fn push(&mut self, keyword: &str, value: String) {
        let (keyword, value) = match (keyword, value.as_str()) {
            ("requiressl", "1") => ("sslmode", "require".to_owned()),
            ("requiressl", _) => ("sslmode", "prefer".to_owned()),
            _ => (keyword, value),
        };
        self.pairs.push((keyword.to_owned(), value));
    }
}

pub(super) fn split(text: &str) -> Result<Pairs, Invalid> {
    if text.contains('\0') {
        return Err(Invalid::new("a zero byte", "remove it"));
    }
    let uri = ["postgresql://", "postgres://"].iter().find_map(|it| text.trim().strip_prefix(it));
    match uri {
        Some(rest) => split_uri(rest),
        None => split_subset(text).map_or_else(|| split_keywords(text), Ok),
    }
}

/// One TCP host, a few keywords, and no quotes. A backslash is an ordinary character here.
fn split_subset(text: &str) -> Option<Pairs> {
    let mut pairs = Pairs { is_subset: true, ..Pairs::default() };
    for word in text.split_whitespace() {
        let (keyword, value) = word.split_once('=')?;
        if !SUBSET_KEYWORDS.contains(&keyword) || value.is_empty() || value.contains('\'') {
            return None;
        }
        pairs.push(keyword, value.to_owned());
    }
    let is_one_host = !pairs.get("host")?.contains(['/', ',']);
    let has_known_mode = matches!(pairs.get("sslmode"), None | Some("disable" | "verify-full"));
    (is_one_host && has_known_mode).then_some(pairs)
}

fn is_space(character: &char) -> bool {
    matches!(character, ' ' | '\t'..='\r')
}

fn split_keywords(text: &str) -> Result<Pairs, Invalid> {
    let (mut pairs, mut rest) = (Pairs::default(), text.chars().peekable());
    let skip_spaces = |rest: &mut Peekable<Chars<'_>>| while rest.next_if(is_space).is_some() {};
    loop {
        skip_spaces(&mut rest);
        if rest.peek().is_none() {
            return Ok(pairs);
        }
        let keyword: String =
            std::iter::from_fn(|| rest.next_if(|it| *it != '=' && !is_space(it))).collect();
        skip_spaces(&mut rest);
        if rest.next() != Some('=') {
            return Err(Invalid::new(
                format!("no = in setting {}", pairs.pairs.len() + 1),
                "write host=HOST user=USER or postgresql://USER@HOST, and put values with spaces \
                 in single quotes",
            ));
        }
        skip_spaces(&mut rest);
        pairs.push(&keyword, read_value(&mut rest)?);
    }
}

fn read_value(rest: &mut Peekable<Chars<'_>>) -> Result<String, Invalid> {
    let (is_quoted, mut value) = (rest.next_if_eq(&'\'').is_some(), String::new());
    loop {
        match rest.next() {
            Some('\\') => value.extend(rest.next()),
            Some('\'') if is_quoted => return Ok(value),
            Some(character) if is_quoted || !is_space(&character) => value.push(character),
            None if is_quoted => {
                let cure = "close it, and write a quote within a value as \\'";
                return Err(Invalid::new("an open quote", cure));
            }
            _ => return Ok(value),
        }
    }
}

fn malformed_uri() -> Invalid {
    Invalid::new(
        "a malformed URI",
        "write postgresql://USER:PASSWORD@HOST:PORT/?KEYWORD=VALUE, and percent-encode special \
         characters, such as %40 for @ and %2F for /",
    )
}

/// `text` is the URI without its scheme.
fn split_uri(mut text: &str) -> Result<Pairs, Invalid> {
    let mut pairs = Pairs::default();
    if let Some((login, rest)) = text.split_once('@').filter(|(login, _)| !login.contains('/')) {
        let (user, password) = login.split_once(':').map_or((login, None), |(a, b)| (a, Some(b)));
        // In `HOST?password=a@b`, libpq treats everything before the @ as the user name, which the
        // server repeats in its errors.
        if user.contains('?') {
            return Err(malformed_uri());
        }
        pairs.push("user", decode(user)?);
        if let Some(password) = password {
            pairs.push("password", decode(password)?);
        }
        text = rest;
    }
    let (location, query) = text.split_once('?').unwrap_or((text, ""));
    let (authority, database) = location.split_once('/').unwrap_or((location, ""));
    // What precedes another @ is probably the rest of a password.
    if authority.contains('@') || (database.contains('@') && pairs.get("user").is_none()) {
        return Err(malformed_uri());
    }
    let hosts = authority.split(',').map(split_host).collect::<Option<Vec<_>>>();
    let (names, ports): (Vec<&str>, Vec<&str>) =
        hosts.ok_or_else(malformed_uri)?.into_iter().unzip();
    pairs.push("dbname", decode(database)?);
    pairs.push("host", decode(&names.join(","))?);
    pairs.push("port", decode(&ports.join(","))?);
    for parameter in query.split_terminator('&') {
        let pair = parameter.split_once('=').filter(|(_, value)| !value.contains('='));
        let (keyword, value) = pair.ok_or_else(malformed_uri)?;
        match (decode(keyword)?, decode(value)?) {
            // JDBC's spelling.
            (keyword, value) if keyword == "ssl" && value == "true" => {
                pairs.push("sslmode", "require".to_owned());
            }
            (keyword, value) => pairs.push(&keyword, value),
        }
    }
    Ok(pairs)
}

/// The name and the port, of which either may be empty.
fn split_host(text: &str) -> Option<(&str, &str)> {
    let Some(bracketed) = text.strip_prefix('[') else {
        return Some(text.split_once(':').unwrap_or((text, "")));
    };
    match bracketed.split_once(']')? {
        ("", _) => None,
        (address, "") => Some((address, "")),
        (address, rest) => Some((address, rest.strip_prefix(':')?)),
    }
}

fn decode(text: &str) -> Result<String, Invalid> {
    let (mut decoded, mut bytes) = (Vec::new(), text.bytes());
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        let code = digit().zip(digit()).map(|(high, low)| (16 * high + low) as u8);
        decoded.push(code.filter(|code| *code != 0).ok_or_else(malformed_uri)?);
    }
    String::from_utf8(decoded).map_err(|_| malformed_uri())
}

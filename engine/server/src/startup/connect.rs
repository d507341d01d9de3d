//! Client settings to paste: the table in `connect/clients.toml`, filled in for one endpoint.
//! Values are quoted as each language quotes, so that any secret can be pasted.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Where clients connect, and as whom.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint<'a> {
    /// Scheme, host and port.
    pub url: &'a str,
    /// The access key.
    pub access_key: &'a str,
    /// The secret key, which the lines show.
    pub secret_key: &'a str,
    /// The file of a private CA that clients must trust.
    pub ca_bundle: Option<&'a str>,
}

/// One row of the table.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientSettings {
    /// The client.
    pub name: String,
    /// Shell commands to run before it starts.
    pub environment: String,
    /// The language of `code` and `example`, as Markdown names it.
    pub language: String,
    /// What configures it.
    pub code: String,
    /// A first use.
    pub example: String,
    /// Operations of the client matrix that it has no API for.
    pub lacks: Vec<String>,
    /// Whether the client matrix leaves it out; `test_connect.py` then runs it.
    pub untested: bool,
    /// Whether a starting server prints it.
    #[serde(skip_serializing)]
    at_start: bool,
}

impl fmt::Display for ClientSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{}:", self.name)?;
        // Not indented: Python would reject the lines when they are pasted.
        for text in [&self.environment, &self.code, &self.example] {
            text.lines().try_for_each(|line| writeln!(formatter, "{line}"))?;
        }
        writeln!(formatter)
    }
}

/// The settings of every client.
pub fn clients(endpoint: Endpoint<'_>) -> Vec<ClientSettings> {
    filled(include_str!("connect/clients.toml"), endpoint, &[])
}

/// The settings of every SQL client, for the endpoint of `nilas-query`.
pub fn sql_clients(endpoint: Endpoint<'_>) -> Vec<ClientSettings> {
    filled(include_str!("connect/sql_clients.toml"), endpoint, &[])
}

/// The settings of every client of the built-in catalog, which is at `catalog_url`.
pub fn catalog_clients(endpoint: Endpoint<'_>, catalog_url: &str) -> Vec<ClientSettings> {
    let more = [
        ("catalog_url", catalog_url.to_owned()),
        ("token_url", format!("{catalog_url}/v1/oauth/tokens")),
        ("credential", format!("{}:{}", endpoint.access_key, endpoint.secret_key)),
    ];
    filled(include_str!("connect/catalog_clients.toml"), endpoint, &more)
}

/// `more` has the values of further placeholders.
fn filled(table: &str, endpoint: Endpoint<'_>, more: &[(&str, String)]) -> Vec<ClientSettings> {
    #[derive(Deserialize)]
    struct Table {
        client: Vec<ClientSettings>,
    }
    let mut table: Table = toml::from_str(table).expect("the tests parse the table");
    for client in &mut table.client {
        client.environment = endpoint.fill(&client.environment, "sh", more);
        client.code = endpoint.fill(&client.code, &client.language, more);
    }
    table.client
}

/// What a starting server prints: the settings of the most used clients.
pub fn text(endpoint: Endpoint<'_>) -> String {
    clients(endpoint).iter().filter(|client| client.at_start).map(ToString::to_string).collect()
}

impl Endpoint<'_> {
    /// In one pass, because a secret may itself look like a placeholder.
    fn fill(&self, template: &str, language: &str, more: &[(&str, String)]) -> String {
        let value = |name: &str| match more.iter().find(|(other, _)| *other == name) {
            Some((_, text)) => Some(quoted(text, language)),
            None => self.value(name, language),
        };
        let mut text = String::new();
        let applies = |line: &&str| self.ca_bundle.is_some() || !line.contains("{ca_bundle}");
        for line in template.lines().filter(applies) {
            for piece in line.split_inclusive('}') {
                let found = piece.strip_suffix('}').and_then(|piece| piece.rsplit_once('{'));
                match found.and_then(|(before, name)| Some((before, value(name)?))) {
                    Some((before, value)) => text.extend([before, &value]),
                    None => text.push_str(piece),
                }
            }
            text.push('\n');
        }
        text
    }

    /// Flight clients do not take the default port from the scheme.
    fn host_and_port(&self) -> Option<String> {
        Some(nilas_origin::Endpoint::parse(self.url).ok()?.host_and_port())
    }

    fn value(&self, placeholder: &str, language: &str) -> Option<String> {
        let (scheme, host) = self.url.split_once("://")?;
        Some(match placeholder {
            "url" => quoted(self.url, language),
            "url_slash" => quoted(&format!("{}/", self.url), language),
            "host" => quoted(host, language),
            "grpc_url" => {
                let scheme = if scheme == "https" { "grpc+tls" } else { "grpc" };
                quoted(&format!("{scheme}://{}", self.host_and_port()?), language)
            }
            "jdbc_url" => {
                quoted(&format!("jdbc:arrow-flight-sql://{}", self.host_and_port()?), language)
            }
            "access_key" => quoted(self.access_key, language),
            "secret_key" => quoted(self.secret_key, language),
            "ca_bundle" => quoted(self.ca_bundle?, language),
            "tls" => boolean(scheme == "https", language),
            "plain" => boolean(scheme != "https", language),
            _ => return None,
        })
    }
}

fn boolean(value: bool, language: &str) -> String {
    match (language, value) {
        ("python", true) => "True".to_owned(),
        ("python", false) => "False".to_owned(),
        _ => value.to_string(),
    }
}

fn quoted(text: &str, language: &str) -> String {
    match language {
        "sh" => shell(text),
        "sql" => format!("'{}'", text.replace('\'', "''")),
        "properties" => text.replace('\\', "\\\\"),
        _ => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
    }
}

/// Plain where every character is harmless, else in single quotes.
fn shell(text: &str) -> String {
    let is_harmless = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%+,".contains(c);
    if !text.is_empty() && text.chars().all(is_harmless) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(secret_key: &str) -> Endpoint<'_> {
        Endpoint {
            url: "http://127.0.0.1:9000",
            access_key: "NILASKEY",
            secret_key,
            ca_bundle: None,
        }
    }

    #[test]
    fn every_engine_is_told_endpoint_and_keys() {
        let clients = clients(Endpoint { ca_bundle: Some("ca.pem"), ..endpoint("s3{url}") });
        for lines in clients.iter().map(ToString::to_string) {
            for part in ["127.0.0.1:9000", "NILASKEY", "s3{url}", "us-east-1", "ca.pem"] {
                assert!(lines.contains(part), "{part} is not in {lines}");
            }
        }
        let engines: Vec<_> = clients.iter().filter(|it| it.at_start).map(|it| &it.name).collect();
        assert_eq!(engines, ["DuckDB", "Polars", "PyIceberg", "Spark", "Trino", "AWS CLI"]);
    }

    #[test]
    fn an_unspecified_address_is_told_as_loopback() {
        let url = |address: &str, is_tls| {
            nilas_config::endpoint_url(address.parse().expect("an address"), is_tls)
        };
        assert_eq!(url("0.0.0.0:9000", false), "http://127.0.0.1:9000");
        assert_eq!(url("[::]:9000", true), "https://[::1]:9000");
        assert_eq!(url("10.1.2.3:80", false), "http://10.1.2.3:80");
    }

    #[test]
    fn any_secret_is_quoted_as_each_language_quotes() {
        let text = text(endpoint("a'b\"c\\d$e"));
        assert!(text.contains("SECRET 'a''b\"c\\d$e'"));
        assert!(text.contains(r#""a'b\"c\\d$e""#));
        assert!(text.contains(r#"AWS_SECRET_ACCESS_KEY='a'\''b"c\d$e'"#));
        assert!(text.contains(r#"s3.aws-secret-key=a'b"c\\d$e"#));
    }
}

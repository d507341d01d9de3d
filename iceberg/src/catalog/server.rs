//! A catalog's configuration: its defaults, its overrides and the endpoints that it supports.

use serde::Deserialize;

use super::{Answer, CatalogError, Properties, lenient};

/// The response to `GET /v1/config`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct ServerConfig {
    #[serde(default, deserialize_with = "lenient::properties")]
    defaults: Properties,
    #[serde(default, deserialize_with = "lenient::properties")]
    overrides: Properties,
    #[serde(default)]
    endpoints: Option<Vec<String>>,
}

impl ServerConfig {
    pub fn read(answer: &Answer) -> Result<ServerConfig, CatalogError> {
        answer.json_or_default()
    }

    /// A property: an override wins over the client's own value, which wins over a default.
    pub fn property<'a>(&'a self, name: &str, own: Option<&'a str>) -> Option<&'a str> {
        let of = |properties: &'a Properties| properties.get(name).map(String::as_str);
        of(&self.overrides).or(own).or_else(|| of(&self.defaults))
    }

    /// Names and values of the `header.*` defaults.
    pub fn default_headers(&self) -> impl Iterator<Item = (&str, &str)> {
        headers(&self.defaults)
    }

    /// Names and values of the `header.*` overrides.
    pub fn override_headers(&self) -> impl Iterator<Item = (&str, &str)> {
        headers(&self.overrides)
    }

    /// Whether the server advertises an endpoint such as `GET /v1/{prefix}/namespaces`. A server
    /// that lists none has the endpoints of the first version of the specification, and
    /// `is_default` says whether this is one of them.
    pub(super) fn has(&self, endpoint: &str, is_default: bool) -> bool {
        self.endpoints
            .as_ref()
            .filter(|endpoints| !endpoints.is_empty())
            .map_or(is_default, |endpoints| endpoints.iter().any(|known| known == endpoint))
    }
}

fn headers(properties: &Properties) -> impl Iterator<Item = (&str, &str)> {
    properties.iter().filter_map(|(name, value)| Some((name.strip_prefix("header.")?, &**value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(body: &str) -> ServerConfig {
        let answer = Answer { status: 200, body: body.to_owned().into(), ..Answer::default() };
        ServerConfig::read(&answer).expect("well formed")
    }

    #[test]
    fn an_override_wins_over_the_client_value_which_wins_over_a_default() {
        let config = config(r#"{"defaults":{"a":"d","b":"d"},"overrides":{"a":"o"},"more":[1]}"#);
        assert_eq!(config.property("a", Some("own")), Some("o"));
        assert_eq!(config.property("b", Some("own")), Some("own"));
        assert_eq!(config.property("b", None), Some("d"));
        assert_eq!(config.property("c", None), None);
    }

    #[test]
    fn endpoints_are_the_advertised_ones_or_the_defaults() {
        let named = config(r#"{"endpoints":["GET /v1/x"]}"#);
        assert!(named.has("GET /v1/x", false) && !named.has("GET /v1/y", true));
        let silent = config(r#"{"defaults":null,"overrides":{}}"#);
        assert!(silent.has("GET /v1/y", true) && !silent.has("GET /v1/x", false));
    }

    #[test]
    fn an_empty_body_and_properties_that_are_not_strings_are_accepted() {
        for body in ["", " \n", "null", "{}"] {
            assert_eq!(config(body).property("prefix", None), None);
        }
        let config = config(r#"{"defaults":{"a":"d","b":true},"overrides":{"a":null,"c":12}}"#);
        let found = ["a", "b", "c"].map(|name| config.property(name, None));
        assert_eq!(found, [Some("d"), Some("true"), Some("12")]);
    }
}

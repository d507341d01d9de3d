//! The OAuth2 client credentials grant (RFC 6749, 4.4): the request form and the token response.

use std::fmt;
use std::time::Duration;

use serde::Deserialize;

use super::percent::encode;
use super::{Answer, CatalogError};

/// A bearer token.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub text: String,
    /// The remaining lifetime, if the server sent one.
    pub expires_in: Option<Duration>,
}

impl fmt::Debug for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Token {{ expires_in: {:?} }}", self.expires_in)
    }
}

/// The form body of a token request.
pub fn token_form(client_id: Option<&str>, client_secret: &str, scope: &str) -> String {
    let mut form = "grant_type=client_credentials".to_owned();
    let fields =
        [("client_id", client_id), ("client_secret", Some(client_secret)), ("scope", Some(scope))];
    for (name, value) in fields {
        if let Some(value) = value {
            form.push_str(&format!("&{name}={}", encode(value)));
        }
    }
    form
}

#[derive(Deserialize)]
struct TokenBody {
    access_token: String,
    #[serde(default)]
    token_type: Option<String>,
    #[serde(default)]
    expires_in: serde_json::Value,
}

/// Parses a token response.
pub fn token_answer(answer: &Answer) -> Result<Token, CatalogError> {
    let body: TokenBody = answer.json()?;
    if body.access_token.is_empty()
        || !body.access_token.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Err(CatalogError::unusable(
            "the access token is empty or contains invalid characters",
        ));
    }
    // RFC 8693 defines N_A, and Iceberg's clients send such a token as a bearer token.
    let is_bearer =
        |kind: &str| ["bearer", "N_A", ""].iter().any(|it| it.eq_ignore_ascii_case(kind));
    if let Some(kind) = body.token_type.filter(|kind| !is_bearer(kind)) {
        return Err(CatalogError::unusable(format!("the token type is {kind:?}, not bearer")));
    }
    // Some identity providers send the number as a string.
    let seconds = body.expires_in.as_f64().or_else(|| body.expires_in.as_str()?.parse().ok());
    let expires_in = seconds.and_then(|it| Duration::try_from_secs_f64(it).ok());
    Ok(Token { text: body.access_token, expires_in })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(body: &str) -> Result<Token, CatalogError> {
        token_answer(&Answer { status: 200, body: body.to_owned().into(), ..Answer::default() })
    }

    #[test]
    fn a_token_may_have_a_lifetime() {
        let found = token(r#"{"access_token":"t","token_type":"Bearer","expires_in":60}"#);
        assert_eq!(found.expect("well formed").expires_in, Some(Duration::from_secs(60)));
        for body in [
            r#"{"access_token":"t"}"#,
            r#"{"access_token":"t","expires_in":null}"#,
            r#"{"access_token":"t","expires_in":-1}"#,
            r#"{"access_token":"t","expires_in":1e300}"#,
        ] {
            assert_eq!(token(body).expect("well formed").expires_in, None, "{body}");
        }
    }

    #[test]
    fn only_bearer_tokens_are_accepted() {
        for body in [
            "{}",
            r#"{"access_token":""}"#,
            r#"{"access_token":"a\r\nb"}"#,
            r#"{"access_token":"t","token_type":"mac"}"#,
        ] {
            let error = token(body).expect_err(body).to_string();
            assert!(error.contains("spec"), "{error}");
        }
    }

    #[test]
    fn secrets_are_encoded_in_the_form_and_hidden_in_debug() {
        let form = token_form(Some("a&b"), "s e=c", "catalog");
        let fields = "&client_id=a%26b&client_secret=s%20e%3Dc&scope=catalog";
        assert_eq!(form, format!("grant_type=client_credentials{fields}"));
        let token = Token { text: "geheim".to_owned(), expires_in: None };
        assert!(!format!("{token:?}").contains("geheim"));
    }

    #[test]
    fn the_lifetime_may_be_a_string_and_the_type_not_applicable() {
        let found = token(r#"{"access_token":"t","token_type":"N_A","expires_in":"60"}"#);
        assert_eq!(found.expect("accepted").expires_in, Some(Duration::from_secs(60)));
    }
}

//! Session affinity: a cookie names the replica that served a client, and its next requests prefer that replica.
//! The gateway stores nothing, and a cookie that names no ready replica is replaced.

use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};

use super::headers::FORWARDED_PROTO;
use crate::containers::Lease;

const PREFIX: &str = "nilas-replica=";

/// What a request says about its session.
pub(super) struct Affinity {
    pub replica: Option<String>,
    is_secure: bool,
}

impl Affinity {
    /// `scheme` is the gateway's own, which a proxy in front may override.
    pub(crate) fn new(headers: &HeaderMap, scheme: &str) -> Affinity {
        // Other cookies in the same header need not be ASCII.
        let lines = headers.get_all(COOKIE).into_iter().map(HeaderValue::as_bytes);
        let mut cookies = lines.flat_map(|line| line.split(|byte| *byte == b';'));
        let replica = cookies.find_map(|it| it.trim_ascii().strip_prefix(PREFIX.as_bytes()));
        let scheme = headers.get(FORWARDED_PROTO).map_or(scheme.as_bytes(), HeaderValue::as_bytes);
        Affinity {
            replica: replica.map(|id| String::from_utf8_lossy(id).into_owned()),
            is_secure: scheme.starts_with(b"https"),
        }
    }

    /// Adds the cookie to a response, unless the client has it already or the container wants none.
    pub(crate) fn set_cookie(&self, lease: &Lease, headers: &mut HeaderMap) {
        let Some(id) = lease.session().filter(|id| Some(*id) != self.replica.as_deref()) else {
            return;
        };
        // Pages of other sites need SameSite=None, which browsers accept only with Secure.
        let sites = if self.is_secure { "None; Secure" } else { "Lax" };
        let cookie = format!("{PREFIX}{id}; Path=/; HttpOnly; SameSite={sites}");
        if let Ok(cookie) = HeaderValue::try_from(cookie) {
            headers.append(SET_COOKIE, cookie);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_cookie_is_found_among_any_others(
            others in "([a-z](nilas-replica)?=[a-zé=]{0,4}; ?){0,3}",
            id in "[0-9a-f]{12}",
        ) {
            let mut headers = HeaderMap::new();
            headers.append(COOKIE, others.parse().unwrap());
            prop_assert_eq!(Affinity::new(&headers, "http").replica, None);
            headers.append(COOKIE, format!("{others}{PREFIX}{id}; {others}").parse().unwrap());
            prop_assert_eq!(Affinity::new(&headers, "http").replica, Some(id));
        }
    }
}

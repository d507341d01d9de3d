//! What a node says of itself on its admin port's Prometheus page: how often it has asked its origin,
//! which proves that a warm figure was warm, and the sum of any other family.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixStream};
use std::time::Duration;

use nilas_service::admin::token_socket_name;

use crate::error::{Doing, Error, Result};

pub(crate) const ORIGIN_REQUESTS: &str = "nilas_origin_requests_total";
/// A page is shorter, and comes sooner.
const PAGE_BYTES_MAX: u64 = 4 << 20;
const ANSWER_MAX: Duration = Duration::from_secs(10);
const COMMAND_TIME_MAX: Duration = Duration::from_secs(60);

/// Requests to the origin so far, by the node whose admin port is `admin`.
pub(super) fn origin_requests(admin: SocketAddr) -> Result<u64> {
    Ok(sum_of(admin, ORIGIN_REQUESTS)? as u64)
}

/// The sum of a family's samples, of the node whose admin port is `admin`.
pub(super) fn sum_of(admin: SocketAddr, family: &str) -> Result<f64> {
    MetricsPage::fetch(admin, None)?.sum(family)
}

/// One scrape.
pub(crate) struct MetricsPage(String);

impl MetricsPage {
    pub(crate) fn fetch(admin: SocketAddr, token: Option<&str>) -> Result<MetricsPage> {
        admin_page(admin, "/metrics", token).map(MetricsPage)
    }

    /// The sum of a family's samples.
    pub(crate) fn sum(&self, family: &str) -> Result<f64> {
        sum_on(&self.0, family)
    }

    /// The sum of a family's samples that have all of `labels`; zero if there are none.
    pub(crate) fn sum_where(&self, family: &str, labels: &[(&str, &str)]) -> f64 {
        let wanted: Vec<_> =
            labels.iter().map(|(name, value)| format!("{name}=\"{value}\"")).collect();
        let samples = self.0.lines().filter_map(|line| {
            let (labels, value) =
                line.strip_prefix(family)?.strip_prefix('{')?.rsplit_once("} ")?;
            let has_all = wanted.iter().all(|label| labels.split(',').any(|it| it == label));
            value.parse::<f64>().ok().filter(|_| has_all)
        });
        // An empty `sum` is a negative zero, which would be printed with its sign.
        samples.fold(0.0, |sum, value| sum + value)
    }
}

#[cfg(test)]
impl From<String> for MetricsPage {
    fn from(text: String) -> MetricsPage {
        MetricsPage(text)
    }
}

/// The body of a page of the admin port.
pub(crate) fn admin_page(admin: SocketAddr, path: &str, token: Option<&str>) -> Result<String> {
    let mut request = format!("GET {path} HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n");
    match token {
        Some(token) => request += &format!("authorization: Bearer {token}\r\n"),
        // A scrape needs no token, and must cost the node no more than that of Prometheus.
        None if path == "/metrics" => {}
        None => request += &owner_header(admin),
    }
    let page = exchange(admin, &(request + "\r\n"), ANSWER_MAX)?;
    match page.split(' ').nth(1).unwrap_or("none") {
        "200" => Ok(page.split_once("\r\n\r\n").unwrap_or_default().1.to_owned()),
        status => Err(Error::Answer(format!(
            "{path} gave status {status}: check --admin and NILAS_ADMIN_TOKEN"
        ))),
    }
}

/// Sends a command to the admin port, and fails with the response unless it succeeds.
pub(crate) fn admin_post(admin: SocketAddr, path: &str, body: &serde_json::Value) -> Result<()> {
    let body = body.to_string();
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n{}\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        owner_header(admin),
        body.len()
    );
    let response = exchange(admin, &request, COMMAND_TIME_MAX)?;
    if response.starts_with("HTTP/1.1 2") {
        return Ok(());
    }
    Err(Error::Answer(format!("POST {path} failed:\n{response}")))
}

/// The header line with the token that a local node has generated. Empty if it gives out none.
pub(crate) fn owner_header(admin: SocketAddr) -> String {
    let ask = || {
        let socket = net::SocketAddr::from_abstract_name(token_socket_name(admin)?).ok()?;
        let stream = UnixStream::connect_addr(&socket).ok()?;
        stream.set_read_timeout(Some(ANSWER_MAX)).ok()?;
        std::io::read_to_string(stream).ok().filter(|token| !token.is_empty())
    };
    ask().map(|token| format!("authorization: Bearer {token}\r\n")).unwrap_or_default()
}

fn exchange(admin: SocketAddr, request: &str, time_max: Duration) -> Result<String> {
    let mut response = String::new();
    let mut stream = TcpStream::connect(admin).doing("connecting to the admin port")?;
    stream.set_read_timeout(Some(time_max)).doing("limiting a wait")?;
    stream
        .write_all(request.as_bytes())
        .and_then(|()| stream.take(PAGE_BYTES_MAX).read_to_string(&mut response))
        .doing("reading the admin port's page")?;
    Ok(response)
}

fn sum_on(page: &str, family: &str) -> Result<f64> {
    let samples = page.lines().filter_map(|line| {
        let rest = line.strip_prefix(family)?;
        rest.starts_with(['{', ' ']).then(|| rest.rsplit(' ').next()?.parse::<f64>().ok())
    });
    let numbers: Option<Vec<f64>> = samples.collect();
    match numbers {
        Some(numbers) if !numbers.is_empty() => Ok(numbers.iter().sum()),
        _ => Err(Error::Answer(format!("the admin port's page has no {family}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_family_is_summed_over_its_labels() {
        let page = "HTTP/1.1 200 OK\r\n\r\n# TYPE nilas_origin_requests_total counter\n\
                    nilas_origin_requests_total{operation=\"get\"} 40\n\
                    nilas_origin_requests_total{operation=\"head\"} 2\n\
                    nilas_origin_requests_total_other 9\n\
                    nilas_seconds 0.25\n";
        let sum = sum_on(page, ORIGIN_REQUESTS).expect("there");
        assert!((sum - 42.0).abs() < f64::EPSILON, "{sum}");
        let sum = sum_on(page, "nilas_seconds").expect("there");
        assert!((sum - 0.25).abs() < f64::EPSILON, "{sum}");
    }

    #[test]
    fn a_page_without_the_family_proves_nothing() {
        assert!(sum_on("HTTP/1.1 401 Unauthorized\r\n\r\n", ORIGIN_REQUESTS).is_err());
        let page = "nilas_origin_requests_total{operation=\"get\"} many\n";
        assert!(sum_on(page, ORIGIN_REQUESTS).is_err());
    }
}

//! What the origin was spared: what clients read, less what the node itself fetched, warming and prefetch included.

use nilas_origin::{OriginOperation, OriginSnapshot};
use serde::Serialize;

/// What a node has served since its start.
pub trait ServedReads {
    /// The GET and HEAD requests for objects that it did not reject itself.
    fn served_reads(&self) -> f64;
    /// The bytes that it sent for them.
    fn served_bytes(&self) -> u64;
}

/// `[prices]`.
#[derive(Clone, Debug)]
pub struct Prices {
    /// Of 1,000 GET or HEAD requests.
    pub get_per_1000: f64,
    /// Of 2^30 bytes from the origin.
    pub transfer_per_gb: f64,
    /// A label.
    pub currency: String,
}

/// Net savings since the start; each is zero while the node has fetched more than it has served.
#[derive(Serialize)]
pub struct Savings<'a> {
    requests: u64,
    bytes: u64,
    /// The same two with their signs, which the money is computed from.
    balance: [i64; 2],
    money: f64,
    currency: &'a str,
}

impl Prices {
    /// The savings at these prices.
    pub fn savings(
        &self,
        served: &dyn ServedReads,
        origin: Option<&OriginSnapshot>,
    ) -> Savings<'_> {
        let fetches = |operation| origin.map_or(0, |origin| origin.of(operation).requests);
        let fetches = fetches(OriginOperation::GetObject) + fetches(OriginOperation::HeadObject);
        let requests = served.served_reads() - fetches as f64;
        let bytes =
            served.served_bytes() as f64 - origin.map_or(0, OriginSnapshot::bytes_received) as f64;
        let money = requests / 1000.0 * self.get_per_1000
            + bytes / f64::from(1 << 30) * self.transfer_per_gb;
        Savings {
            requests: requests as u64,
            bytes: bytes as u64,
            balance: [requests as i64, bytes as i64],
            money: if money > 0.0 { money } else { 0.0 },
            currency: &self.currency,
        }
    }
}

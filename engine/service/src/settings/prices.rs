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
    /// Of 2^30 bytes between clients and the node.
    pub client_transfer_per_gb: f64,
    /// A label.
    pub currency: String,
}

/// Net savings. Each is negative while the node has fetched more than it has served.
#[derive(Serialize)]
pub struct Savings<'a> {
    requests: i64,
    bytes: i64,
    /// The same two again. The `nilas` of 0.3.0 reads them here.
    balance: [i64; 2],
    money: f64,
    /// What was subtracted from `money` for the traffic between clients and the node, if that has a price.
    #[serde(skip_serializing_if = "Option::is_none")]
    traffic_cost: Option<f64>,
    currency: &'a str,
}

impl Savings<'_> {
    /// The same, less the cost of the bytes that passed between clients and the node.
    #[must_use]
    pub fn less_traffic(self, bytes: u64, price_per_gb: f64) -> Self {
        let cost = bytes as f64 / f64::from(1 << 30) * price_per_gb;
        let traffic_cost = (price_per_gb > 0.0).then_some(cost);
        Savings { money: self.money - cost, traffic_cost, ..self }
    }
}

impl Prices {
    /// The savings since the start, at these prices.
    pub fn savings(
        &self,
        served: &dyn ServedReads,
        origin: Option<&OriginSnapshot>,
    ) -> Savings<'_> {
        let fetches = |operation| origin.map_or(0, |origin| origin.of(operation).requests);
        let fetches = fetches(OriginOperation::GetObject) + fetches(OriginOperation::HeadObject);
        let fetched_bytes = origin.map_or(0, OriginSnapshot::bytes_received);
        self.of_balance(
            served.served_reads() as i64 - fetches.cast_signed(),
            served.served_bytes().cast_signed() - fetched_bytes.cast_signed(),
        )
    }

    /// What so many saved requests and bytes are worth.
    pub fn of_balance(&self, requests: i64, bytes: i64) -> Savings<'_> {
        let money = requests as f64 / 1000.0 * self.get_per_1000
            + bytes as f64 / f64::from(1 << 30) * self.transfer_per_gb;
        // A loss at a price of zero is -0.0, which the addition turns into 0.0.
        let money = money + 0.0;
        let (balance, currency) = ([requests, bytes], &self.currency);
        Savings { requests, bytes, balance, money, traffic_cost: None, currency }
    }
}

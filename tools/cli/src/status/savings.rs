//! Signed savings, summed over nodes and priced. A loss is negative.

use std::collections::BTreeMap;

use nilas_base::GIB;
use serde::Serialize;
use serde_json::{Value, json};

use crate::admin::text;
use crate::output::signed_size_text;

#[derive(Default, Serialize)]
pub(super) struct Savings {
    pub(super) requests: i64,
    pub(super) bytes: i64,
    /// By currency: nodes may differ.
    pub(super) money: BTreeMap<String, f64>,
}

/// Of a node's `savings`.
fn requests_and_bytes(saved: &Value) -> [i64; 2] {
    ["requests", "bytes"].map(|field| saved[field].as_i64().unwrap_or(0))
}

/// Replaces the money in a node's `savings`.
pub(super) fn reprice(
    saved: &mut Value,
    get_per_1000: f64,
    transfer_per_gb: f64,
    traffic_cost: Option<f64>,
) {
    let [requests, bytes] = requests_and_bytes(saved).map(|amount| amount as f64);
    if saved.get("money").is_some() {
        let money = requests / 1000.0 * get_per_1000 + bytes / GIB as f64 * transfer_per_gb;
        saved["money"] = json!(money - traffic_cost.unwrap_or(0.0));
        saved["traffic_cost"] = json!(traffic_cost);
    }
}

impl Savings {
    /// Adds a node's `savings`, if it has any.
    pub(super) fn add(&mut self, saved: &Value) {
        let Some(money) = saved["money"].as_f64() else { return };
        let [requests, bytes] = requests_and_bytes(saved);
        self.requests += requests;
        self.bytes += bytes;
        *self.money.entry(text(&saved["currency"])).or_default() += money;
    }

    pub(super) fn text(&self) -> String {
        let plural = if self.requests.abs() == 1 { "" } else { "s" };
        let (bytes, money) = (signed_size_text(self.bytes), self.money_text());
        let separator = if money.is_empty() { "" } else { ", " };
        format!("{} request{plural}, {bytes}{separator}{money}", self.requests)
    }

    pub(super) fn money_text(&self) -> String {
        money_text(&self.money)
    }
}

/// Amounts by currency. One that rounds to zero has no sign.
pub(super) fn money_text(amounts: &BTreeMap<String, f64>) -> String {
    let amounts = amounts.iter().map(|(currency, &sum)| {
        let sum = if sum.abs() < 0.000_05 { 0.0 } else { sum };
        format!("{sum:.0$} {currency}", if sum.abs() < 1.0 { 4 } else { 2 })
    });
    amounts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_that_rounds_to_zero_has_no_sign() {
        let text = |sum: f64| money_text(&BTreeMap::from([("USD".to_owned(), sum)]));
        let expected = ["0.0000 USD", "0.0000 USD", "-0.0001 USD", "-2.50 USD"];
        assert_eq!([-0.0, -0.000_049, -0.000_051, -2.5].map(text), expected);
    }
}

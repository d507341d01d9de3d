//! Connects to a running Pod, and reads and changes its resources.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::api::{items, text};
use super::manifest::{CONTAINER, Resources};
use super::pod::Tracker;
use super::status::{Status, explain};
use crate::{Spec, Usage};

/// Nothing refuses a connection to a Pod that has vanished.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
const RESIZE_TIME_MAX: Duration = Duration::from_secs(30);

/// Controls a [`Pod`](super::Pod).
#[derive(Clone)]
pub struct Handle {
    tracker: Arc<Tracker>,
    resources: Arc<Mutex<Resources>>,
}

impl Handle {
    pub(super) fn new(tracker: Arc<Tracker>, spec: &Spec) -> Handle {
        Handle { tracker, resources: Arc::new(Mutex::new(Resources::of(spec))) }
    }

    /// Connects to the Pod's address. It does not need the API server.
    pub async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        let address = self.tracker.status.borrow().address();
        let address = address.ok_or(io::ErrorKind::ConnectionRefused)?;
        let stream = timeout(CONNECT_TIME_MAX, TcpStream::connect((address, port))).await??;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Deletes the Pod in the background. The kubelet sends SIGTERM, and SIGKILL after `grace`.
    pub fn terminate(&self, grace: Duration) {
        self.tracker.terminate(grace);
    }

    pub(crate) async fn evicted(&self) -> String {
        self.tracker.until(Status::is_terminating).await;
        self.tracker.status.borrow().interruption().unwrap_or_default()
    }

    /// The latest sample of the metrics API. Without one, it fails with `Unsupported`.
    pub async fn usage(&self) -> io::Result<Usage> {
        let Tracker { api, name, .. } = &*self.tracker;
        let path =
            format!("/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods/{name}", api.namespace());
        let metrics = api.find(&path).await?.unwrap_or_default();
        let usage = &main_container(&metrics)["usage"];
        let sample = quantity(text(&usage["memory"])).zip(quantity(text(&usage["cpu"])));
        let (memory_bytes, cpu) = sample.ok_or(io::ErrorKind::Unsupported)?;
        Ok(Usage { memory_bytes: memory_bytes as u64, cpu })
    }

    /// Changes the limits, and waits until the kubelet has applied them.
    pub async fn resize(&self, memory_bytes: u64, cpu: f64) -> io::Result<()> {
        let pod = self.patch(|it| it.limits = Usage { memory_bytes, cpu }).await?;
        let wanted = limits(main_container(&pod["spec"]));
        let is_applied = |status: &Status| limits(status.container()) == wanted;
        let settled = self.tracker.until(|status| is_applied(status) || status.has_ended());
        timeout(RESIZE_TIME_MAX, settled).await.map_err(|_| {
            let status = self.tracker.status.borrow();
            let conditions = ["PodResizePending", "PodResizeInProgress"];
            let reasons = conditions.map(|it| explain(status.condition(it))).join(" ");
            let name = &self.tracker.name;
            io::Error::other(format!("the Pod {name} was not resized ({})", reasons.trim()))
        })
    }

    /// Changes the requests.
    pub async fn reserve(&self, usage: Usage) -> io::Result<()> {
        self.patch(|it| it.requests = Some(usage)).await.map(drop)
    }

    async fn patch(&self, change: impl FnOnce(&mut Resources)) -> io::Result<Value> {
        let mut current = self.resources.lock().await;
        let mut wanted = *current;
        change(&mut wanted);
        let patch = json!({
            "metadata": {"uid": self.tracker.status.borrow().uid()},
            "spec": {"containers": [{"name": CONTAINER, "resources": wanted.manifest()}]},
        });
        let path = format!("pods/{}/resize", self.tracker.name);
        let pod = self.tracker.api.send(Method::PATCH, &path, &patch).await?;
        *current = wanted;
        Ok(pod)
    }
}

fn main_container(parent: &Value) -> &Value {
    items(&parent["containers"]).find(|it| it["name"] == CONTAINER).unwrap_or(&Value::Null)
}

/// In thousandths. The kubelet reports them in units of its own choice, so their text cannot be compared.
fn limits(container: &Value) -> [Option<f64>; 2] {
    let limits = &container["resources"]["limits"];
    ["memory", "cpu"].map(|name| quantity(text(&limits[name])).map(|it| (it * 1000.0).round()))
}

/// Parses a Kubernetes quantity, such as `250m` or `12Mi`.
fn quantity(text: &str) -> Option<f64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let position = |units: &[&str]| units.iter().position(|unit| *unit == &text[number.len()..]);
    let factor = match position(&["Ki", "Mi", "Gi", "Ti"]) {
        Some(index) => 1024_f64.powi(index as i32 + 1),
        None => 1000_f64.powi(position(&["n", "u", "m", "", "k", "M", "G", "T"])? as i32 - 3),
    };
    Some(number.parse::<f64>().ok()? * factor)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn limits_are_compared_by_value() {
        let of =
            |memory, cpu| limits(&json!({"resources": {"limits": {"memory": memory, "cpu": cpu}}}));
        assert_eq!(of("268435456", "0.7"), of("256Mi", "700m"));
        assert_ne!(of("256M", "1"), of("256Mi", "1"));
    }

    proptest! {
        #[test]
        fn a_quantity_is_its_number_times_its_unit(number in 1..u32::MAX, word in "\\p{L}*") {
            let units = [("n", 1e-9), ("m", 1e-3), ("", 1.0), ("e3", 1e3), ("M", 1e6), ("Mi", 1048576.0)];
            for (unit, factor) in units {
                let parsed = quantity(&format!("{number}{unit}")).unwrap();
                prop_assert!((parsed / factor / f64::from(number) - 1.0).abs() < 1e-12);
            }
            prop_assert_eq!(quantity(&word), None);
        }
    }
}

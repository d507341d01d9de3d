//! Packs a Pod's variables, input and files into Secrets. One is usual, but it holds only 1 MiB, and an event alone
//! may be that large.

use serde_json::{Map, Value, json};

/// Leaves room for JSON's escapes in a request, which has at most 3 MiB.
const SECRET_BYTES_MAX: usize = 500 << 10;

pub(super) struct Secrets {
    /// Unique to one start, since the Secrets of an earlier Pod are collected some time after it.
    prefix: String,
    data: Vec<Map<String, Value>>,
    last_bytes: usize,
}

impl Secrets {
    pub(super) fn new(prefix: String) -> Secrets {
        Secrets { prefix, data: Vec::new(), last_bytes: 0 }
    }

    /// An entry of a container's `env`. Unlike a literal value, it is not searched for `$(NAME)`.
    pub(super) fn variable(&mut self, name: &str, value: &str) -> Value {
        let (secret, key) = self.add(value);
        json!({"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}})
    }

    /// A source of a projected volume.
    pub(super) fn file(&mut self, path: &str, content: &str) -> Value {
        let (secret, key) = self.add(content);
        json!({"secret": {"name": secret, "items": [{"key": key, "path": path}]}})
    }

    /// The sources of files named 0, 1 and so on, which together have `content`.
    pub(super) fn parts(&mut self, mut content: &str) -> Vec<Value> {
        let mut sources = Vec::new();
        while !content.is_empty() {
            let (part, rest) = content.split_at(content.floor_char_boundary(SECRET_BYTES_MAX));
            sources.push(self.file(&sources.len().to_string(), part));
            content = rest;
        }
        sources
    }

    /// Returns the Secret's name and the value's key.
    fn add(&mut self, value: &str) -> (String, String) {
        if self.data.is_empty() || self.last_bytes + value.len() > SECRET_BYTES_MAX {
            self.data.push(Map::new());
            self.last_bytes = 0;
        }
        self.last_bytes += value.len();
        let index = self.data.len() - 1;
        let key = self.data[index].len().to_string();
        self.data[index].insert(key.clone(), value.into());
        (self.name(index), key)
    }

    fn name(&self, index: usize) -> String {
        format!("{}-{index}", self.prefix)
    }

    /// They lack their owner, whose UID is not known yet.
    pub(super) fn manifests(&self, labels: &Value) -> Vec<Value> {
        let manifest = |(index, data)| {
            let metadata = json!({"name": self.name(index), "labels": labels});
            json!({"metadata": metadata, "immutable": true, "stringData": data})
        };
        self.data.iter().enumerate().map(manifest).collect()
    }
}

//! PUT, conditional PUT, DELETE and DeleteObjects. Contents recur, so only the metadata tells some writes apart.
//! A write counts as acknowledged only with the status and ETag that S3 would give.

use bytes::Bytes;
use nilas_base::ByteRange;

use super::{Client, Exchange, body_text, error_code};
use crate::client::Ask;
use crate::client::answer::Answer;
use crate::cluster::history::WRITE_HEADER;
use crate::content::bytes_of;
use crate::history::VersionId;
use crate::key::BUCKET;
use crate::scenario::happens;
use crate::write_back::Event;
use crate::write_back::bucket::md5;
use crate::write_back::history::{Content, Outcome, Role, WRITES_MARK};
use crate::write_back::linearizability::Test;
use crate::write_back::scenario::{INLINE_BYTES_MAX, LARGE_PUT_BYTES};
use crate::write_back::xml;

impl Client {
    pub(super) async fn write(&mut self, key: usize) {
        let (role, is_written) = {
            let history = self.model.history.borrow();
            (history.keys[key].role, history.writes_to(key).next().is_some())
        };
        let is_conditional = happens(&mut self.rng, self.model.scenario.conditional_one_in);
        let is_delete = happens(&mut self.rng, self.model.scenario.delete_one_in);
        match (role, self.rng.below(16)) {
            (Role::Table, _) => {}
            (Role::Data | Role::Commit, _) if is_written => {}
            (Role::Mutable, _) if is_conditional => self.put_if(key).await,
            (Role::Mutable, 0..4) if is_delete => self.delete_objects(key).await,
            (Role::Mutable, _) if is_delete => _ = self.delete(key).await,
            (Role::Mutable, 0) => self.put_spoiled(key).await,
            (Role::Mutable, 1..4) | (Role::Data | Role::Commit, 0..8) => {
                self.upload_in_parts(key).await
            }
            _ => {
                let content = self.draw_content(key);
                self.put(key, content).await;
            }
        }
    }

    pub(crate) fn draw_bytes(&mut self, length: u64) -> Bytes {
        bytes_of(VersionId(self.rng.next_u64()), ByteRange::new(0, length))
    }

    /// One of the last contents of a key, in a share of the draws.
    pub(super) fn draw_earlier(&mut self, key: usize, one_in: u64) -> Option<Content> {
        let history = self.model.history.borrow();
        let mut earlier = history.writes_to(key).rev().filter_map(|(_, it)| it.content.as_ref());
        earlier.nth(self.rng.below(3) as usize).filter(|_| self.rng.chance(1, one_in)).cloned()
    }

    pub(super) fn draw_content(&mut self, key: usize) -> Content {
        let length = match self.rng.below(16) {
            0 => 0,
            1..7 => self.rng.below(INLINE_BYTES_MAX + 2),
            7..15 if self.model.scenario.has_large_puts => LARGE_PUT_BYTES + self.rng.below(2000),
            _ => self.rng.below(self.model.scene.scenario.object_bytes_max),
        };
        let earlier = self.draw_earlier(key, 3).map(|content| content.bytes);
        Content::new(earlier.unwrap_or_else(|| self.draw_bytes(length)), Vec::new())
    }

    /// Adds a write that is not yet sent.
    pub(super) fn add_write(&self, key: usize, content: Option<Content>) -> usize {
        self.model.history.borrow_mut().add_write(key, content)
    }

    /// Sends the request that commits some writes. Their outcome is unknown until the caller says otherwise.
    pub(super) async fn commit(
        &mut self,
        ids: &[usize],
        ask: Ask,
        body: Option<Bytes>,
    ) -> Exchange {
        for id in ids {
            let write = &mut self.model.history.borrow_mut().writes[*id];
            (write.period.start, write.outcome) = (self.model.scene.now(), Outcome::Unknown);
        }
        let names: Vec<String> = ids.iter().map(usize::to_string).collect();
        let name = if ask.method == "PUT" { WRITE_HEADER } else { WRITES_MARK };
        let exchange = self.request(ask.header(name, names.join(",")), body).await;
        for id in ids {
            self.model.history.borrow_mut().writes[*id].period = exchange.period;
            if exchange.node.is_none() {
                self.set_outcome(*id, Outcome::Void);
            }
        }
        if let (Some(node), Some(_)) = (&exchange.node, &exchange.answer) {
            let key = self.model.history.borrow().writes[ids[0]].key;
            self.model.happen(Event::Response, node.id, Some(key));
        }
        exchange
    }

    pub(super) fn set_outcome(&self, id: usize, outcome: Outcome) {
        self.model.history.borrow_mut().writes[id].outcome = outcome;
    }

    /// Returns whether the write was acknowledged.
    pub(crate) async fn put(&mut self, key: usize, content: Content) -> bool {
        let id = self.add_write(key, Some(content.clone()));
        let exchange = self.commit(&[id], self.ask("PUT", key), Some(content.bytes)).await;
        let Some(answer) = exchange.answer else { return false };
        match (answer.head.status, answer.head.header("etag")) {
            (200, Some(etag)) if etag == content.etag => {
                self.set_outcome(id, Outcome::Acknowledged)
            }
            _ if self.is_too_late(&answer) => return false,
            _ => self.unexpected(&format!("write {id}"), &answer),
        }
        true
    }

    /// Whether the origin refused a relayed request that a fault had held up.
    pub(super) fn is_too_late(&self, answer: &Answer) -> bool {
        self.model.scenario.has_faults()
            && matches!(&*error_code(answer), "RequestTimeout" | "RequestTimeTooSkewed")
    }

    async fn put_if(&mut self, key: usize) {
        let (ask, content) = (self.ask("PUT", key), self.draw_content(key));
        let (ask, condition, refusal) = match self.draw_earlier(key, 1) {
            Some(Content { etag, .. }) if self.rng.chance(2, 3) => {
                let number = self.model.history.borrow_mut().etag_number(&etag);
                (ask.header("if-match", etag), Test::Etag(number), Test::NotEtag(number))
            }
            _ => (ask.header("if-none-match", "*"), Test::Absent, Test::Present),
        };
        let id = self.add_write(key, Some(content.clone()));
        self.model.history.borrow_mut().writes[id].condition = condition;
        let Exchange { period, answer, .. } = self.commit(&[id], ask, Some(content.bytes)).await;
        let Some(answer) = answer else { return };
        let seen = match answer.head.status {
            200 => return self.set_outcome(id, Outcome::Acknowledged),
            412 => refusal,
            404 if condition != Test::Absent => Test::Absent,
            _ if self.is_too_late(&answer) => return,
            _ => return self.unexpected(&format!("write {id}"), &answer),
        };
        self.set_outcome(id, Outcome::Void);
        self.model.history.borrow_mut().add_read(key, period, seen);
    }

    /// An upload that is cut off or has a wrong digest. It must leave the key untouched.
    async fn put_spoiled(&mut self, key: usize) {
        let content = self.draw_content(key);
        let id = self.add_write(key, Some(content.clone()));
        let mut ask = self.ask("PUT", key).header(WRITE_HEADER, id.to_string());
        match self.rng.below(2) {
            0 => ask.body_bytes = content.bytes.len() as u64 + 1,
            _ => ask = ask.header("content-md5", md5(b"other bytes").base64()),
        }
        let answer = self.request(ask, Some(content.bytes)).await.answer;
        if let Some(answer) = answer.filter(|answer| answer.head.status != 400) {
            self.unexpected(&format!("spoiled write {id}"), &answer);
        }
    }

    /// Returns whether the delete was acknowledged.
    pub(crate) async fn delete(&mut self, key: usize) -> bool {
        let id = self.add_write(key, None);
        let exchange = self.commit(&[id], self.ask("DELETE", key), None).await;
        let Some(answer) = exchange.answer else { return false };
        if answer.head.status == 204 {
            self.set_outcome(id, Outcome::Acknowledged);
        } else if !self.is_too_late(&answer) {
            self.unexpected(&format!("delete {id}"), &answer);
        }
        answer.head.status == 204
    }

    /// Deletes a mutable key and the one before it.
    async fn delete_objects(&mut self, last: usize) {
        let keys = last.saturating_sub(1)..=last;
        let name = |key: usize| self.model.history.borrow().keys[key].name.clone();
        let names: Vec<String> = keys.clone().map(name).collect();
        let ids: Vec<usize> = keys.map(|key| self.add_write(key, None)).collect();
        let object = |name: &String| format!("<Object>{}</Object>", xml::element("Key", name));
        let body = format!("<Delete>{}</Delete>", names.iter().map(object).collect::<String>());
        let mut ask = Ask::new("POST", format!("/{BUCKET}"));
        ask.query = "delete".to_owned();
        let ask = ask.header("content-md5", md5(body.as_bytes()).base64());
        let answer = self.commit(&ids, ask, Some(body.into())).await.answer;
        let Some(answer) = answer.filter(|it| it.is_whole && !self.is_too_late(it)) else { return };
        let result = body_text(&answer);
        for (id, name) in ids.into_iter().zip(names) {
            let is_in = |tag| {
                let entries = xml::elements(&result, tag);
                entries.iter().any(|entry| xml::text(entry, "Key").as_ref() == Some(&name))
            };
            if is_in("Deleted") {
                self.set_outcome(id, Outcome::Acknowledged);
            } else if !(is_in("Error") && self.model.scenario.has_faults()) {
                self.unexpected(&format!("delete {id}"), &answer);
            }
        }
    }
}

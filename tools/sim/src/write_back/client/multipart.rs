//! Multipart uploads, each request through another node. Some replace a part or list their parts, and some are aborted
//! or abandoned. The write is the Complete request.

use std::time::Duration;

use bytes::Bytes;

use super::{Client, body_text, error_code};
use crate::client::Ask;
use crate::client::answer::Answer;
use crate::cluster::history::WRITE_HEADER;
use crate::write_back::bucket::{PART_BYTES_MIN, etag_of};
use crate::write_back::history::{Content, Outcome, Role};
use crate::write_back::xml::{self, element};

/// The longest pause within an upload to the table, so that takeovers and drains find it open.
const PAUSE_US_MAX: u64 = 4_000_000;

/// An upload that was created.
struct Upload {
    key: usize,
    role: Role,
    write: usize,
    id: String,
    /// Whether its first part is sent with other bytes first.
    replaces_part: bool,
}

impl Client {
    pub(super) async fn upload_in_parts(&mut self, key: usize) {
        let earlier = self.draw_earlier(key, 2).filter(|content| !content.parts.is_empty());
        let content = earlier.unwrap_or_else(|| self.draw_parts());
        self.upload(key, content).await;
    }

    /// Returns whether the upload was acknowledged.
    pub(super) async fn upload(&mut self, key: usize, content: Content) -> bool {
        let write = self.add_write(key, Some(content.clone()));
        let (role, is_data_file) = {
            let key = &self.model.history.borrow().keys[key];
            (key.role, key.name.ends_with(".parquet"))
        };
        let is_short = (content.bytes.len() as u64) < PART_BYTES_MIN;
        self.model.history.borrow_mut().writes[write].may_become_put =
            role != Role::Mutable && content.parts.len() == 1 && (is_short || !is_data_file);
        let mut ask = self.ask("POST", key).header(WRITE_HEADER, write.to_string());
        ask.query = "uploads".to_owned();
        let Some(created) = self.step(write, ask, None).await else { return false };
        let Some(id) = xml::text(&body_text(&created), "UploadId") else { return false };
        let mut upload = Upload { key, role, write, id, replaces_part: false };
        if self.send_parts(&mut upload, &content).await.is_some()
            && (role == Role::Table || self.rng.chance(7, 8))
        {
            self.complete(&upload, &content).await;
        } else if self.rng.chance(3, 4) {
            self.step(write, self.ask_upload("DELETE", &upload), None).await;
        }
        self.model.history.borrow().writes[write].outcome == Outcome::Acknowledged
    }

    async fn pause_sometimes(&mut self, upload: &Upload) {
        if upload.role == Role::Table && self.rng.chance(1, 12) {
            let pause = Duration::from_micros(self.rng.below(PAUSE_US_MAX));
            self.model.scene.reactor.sleep(pause).await;
        }
    }

    pub(super) fn draw_parts(&mut self) -> Content {
        let mut parts = Vec::new();
        for left in (0..=self.rng.below(3)).rev() {
            let length = self.rng.below(3000) + if left > 0 { PART_BYTES_MIN } else { 0 };
            parts.push(self.draw_bytes(length));
        }
        Content::new(parts.concat().into(), parts)
    }

    fn ask_upload(&self, method: &'static str, upload: &Upload) -> Ask {
        Ask { query: format!("uploadId={}", upload.id), ..self.ask(method, upload.key) }
    }

    /// Any request but the Complete. Returns its response if it succeeded.
    async fn step(&mut self, write: usize, ask: Ask, body: Option<Bytes>) -> Option<Answer> {
        let answer = self.request(ask, body).await.answer?;
        if answer.head.status >= 300 && !self.is_excused(&answer) {
            self.unexpected(&format!("upload {write}"), &answer);
        }
        Some(answer).filter(|answer| answer.head.status < 300 && answer.is_whole)
    }

    fn is_excused(&self, answer: &Answer) -> bool {
        let may_be_lost = self.model.scenario.lost_upload_one_in.is_some();
        (may_be_lost && error_code(answer) == "NoSuchUpload") || self.is_too_late(answer)
    }

    async fn send_parts(&mut self, upload: &mut Upload, content: &Content) -> Option<()> {
        let may_be_relayed = upload.role != Role::Data;
        self.pause_sometimes(upload).await;
        let mut parts: Vec<(usize, Bytes)> = content.parts.iter().cloned().enumerate().collect();
        self.rng.shuffle(&mut parts);
        if may_be_relayed && self.rng.chance(1, 6) {
            upload.replaces_part = true;
            parts.insert(0, (0, self.draw_bytes(PART_BYTES_MIN)));
        }
        for (index, part) in parts {
            let mut ask = self.ask_upload("PUT", upload);
            ask.query = format!("partNumber={}&{}", index + 1, ask.query);
            let answer = self.step(upload.write, ask, Some(part.clone())).await?;
            if answer.head.header("etag") != Some(&etag_of(&part)) {
                self.unexpected(&format!("a part of upload {}", upload.write), &answer);
            }
            self.pause_sometimes(upload).await;
        }
        if may_be_relayed && self.rng.chance(1, 6) {
            let answer = self.step(upload.write, self.ask_upload("GET", upload), None).await?;
            if xml::elements(&body_text(&answer), "Part").len() != content.parts.len() {
                self.unexpected(&format!("the parts of upload {}", upload.write), &answer);
            }
        }
        Some(())
    }

    async fn complete(&mut self, upload: &Upload, content: &Content) {
        let listed = content.parts.iter().enumerate().map(|(index, part)| {
            let number = element("PartNumber", &(index + 1).to_string());
            format!("<Part>{number}{}</Part>", element("ETag", &etag_of(part)))
        });
        let listed: String = listed.collect();
        let body = format!("<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>");
        let ask = self.ask_upload("POST", upload);
        let answer = self.commit(&[upload.write], ask, Some(body.into())).await.answer;
        let Some(answer) = answer.filter(|it| it.is_whole && !self.is_excused(it)) else { return };
        let is_relayed = self.model.history.borrow().writes[upload.write].is_relayed;
        let may_be_overwritten =
            is_relayed && upload.replaces_part && self.model.scenario.has_faults();
        let is_its_etag = |etag: &str| {
            let mut history = self.model.history.borrow_mut();
            history.note_etag(upload.key, etag);
            history.content(upload.key, upload.write).is_some_and(|it| it.etag == etag)
        };
        match (answer.head.status, xml::text(&body_text(&answer), "ETag")) {
            (200, Some(etag)) if is_its_etag(&etag) => {
                self.set_outcome(upload.write, Outcome::Acknowledged);
            }
            // A node's late copy of the replaced part can overwrite the new one, and the origin then refuses the list.
            (400, _) if may_be_overwritten && error_code(&answer) == "InvalidPart" => {
                self.set_outcome(upload.write, Outcome::Void);
            }
            _ => self.unexpected(&format!("completing upload {}", upload.write), &answer),
        }
    }
}

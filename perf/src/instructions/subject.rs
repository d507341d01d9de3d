//! What runs under callgrind: each operation is warmed up, then repeated inside `counted_section`.
//! A slowdown can be planted beside the real work, to show that the gate would catch one of its size.

use std::cell::{Cell, RefCell};
use std::hint::black_box;
use std::io;
use std::rc::Rc;
use std::sync::Mutex;

use nilas_net::head::{Parsed, parse_head};
use nilas_net::sigv4::{Credential, Credentials, Presented, Verifier};
use nilas_origin::SigningKey;
use nilas_shards::ring::scripted::ScriptedRing;
use nilas_shards::{Parts, Ring};

use super::case::{CASES, Case, GET, PATH_CASES};
use super::paths;
use super::rig::{self, NOW, Rig};

/// Repetitions of each operation, before the count and within it.
pub(super) const REPETITIONS: u64 = 100;
/// The function after which callgrind writes a profile and resets its counts.
pub(super) const COUNTED_FUNCTION: &str = concat!(module_path!(), "::repeat");
/// The function that callgrind collects within. It includes the setup, because callgrind resets only the call
/// counts that it has collected, and the others would be added to a section's allocations.
pub(super) const COLLECTED_FUNCTION: &str = concat!(module_path!(), "::run");

/// A deliberate slowdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Slowdown {
    /// Each response is copied once more.
    Copy,
    /// Each send takes an uncontended mutex.
    Lock,
    /// Three heads in a hundred are parsed twice.
    Parser,
}

/// The operations' names, in the order in which [`run`] counts them.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    ["parse", "verify"].into_iter().chain(CASES.iter().chain(&PATH_CASES).map(|case| case.name))
}

/// Runs the selected operations. Panics if one does not take the path that it names.
#[inline(never)]
pub(super) fn run(planted: &[Slowdown], selects: impl Fn(&str) -> bool) -> io::Result<()> {
    let key = OneKey(rig::key());
    let request = GET.request(0, &key.0, NOW);
    let parsed_twice = if planted.contains(&Slowdown::Parser) { REPETITIONS * 3 / 100 } else { 0 };
    let Ok(Parsed::Whole(head, _)) = parse_head(&request) else { unreachable!("a valid request") };
    if selects("parse") {
        counted_section(REPETITIONS + parsed_twice, &mut || {
            black_box(&parse_head(black_box(&request)));
        });
    }
    let mut verifier = Verifier::new();
    let mut verify =
        || assert!(matches!(verifier.authenticate(&head, &key, NOW), Ok(Presented::V4(_))));
    verify();
    if selects("verify") {
        counted_section(REPETITIONS, &mut verify);
    }
    CASES.iter().filter(|case| selects(case.name)).try_for_each(|case| serve(case, planted))?;
    PATH_CASES.iter().filter(|case| selects(case.name)).try_for_each(paths::serve)
}

fn serve(case: &Case, planted: &[Slowdown]) -> io::Result<()> {
    let client = Rc::new(Client {
        copy: planted.contains(&Slowdown::Copy).then(RefCell::default),
        lock: planted.contains(&Slowdown::Lock).then(Mutex::default),
        body_bytes: Cell::new(None),
    });
    let receiver = Rc::clone(&client);
    let ring = ScriptedRing::new(move |parts| receiver.receive(parts));
    let others = (1..case.shards).map(|_| ScriptedRing::new(|_| ()));
    let rings = [ring.clone()].into_iter().chain(others).map(|it| Box::new(it) as Box<dyn Ring>);
    let rig = Rig::new(case, rings.collect())?;
    let mut request = || {
        ring.deliver(&rig.request);
        rig.settle();
        assert_eq!(client.body_bytes.take(), Some(case.body_bytes), "{}", case.name);
    };
    (0..REPETITIONS).for_each(|_| request());
    let before = (rig.origin_requests(), rig.hops());
    counted_section(REPETITIONS, &mut request);
    assert_eq!(rig.origin_requests(), before.0, "{} is warm", case.name);
    let crosses = case.shards > 1 && !case.is_replicated;
    assert_eq!(rig.hops() > before.1, crosses, "{} crosses shards as named", case.name);
    Ok(())
}

/// Leaves two profiles: one of everything since the last section, and one of the repetitions.
pub(super) fn counted_section(repetitions: u64, operation: &mut dyn FnMut()) {
    repeat(0, operation);
    repeat(repetitions, operation);
}

#[inline(never)]
fn repeat(repetitions: u64, operation: &mut dyn FnMut()) {
    let operation = black_box(operation);
    (0..black_box(repetitions)).for_each(|_| operation());
}

struct Client {
    copy: Option<RefCell<Vec<u8>>>,
    lock: Option<Mutex<()>>,
    /// Of the response under way; none before its head.
    body_bytes: Cell<Option<u64>>,
}

impl Client {
    fn receive(&self, parts: &Parts) {
        if let Some(lock) = &self.lock {
            drop(lock.lock());
        }
        for slice in parts.slices() {
            let before = self.body_bytes.get();
            assert!(before.is_some() || slice.starts_with(b"HTTP/1.1 20"), "it was refused");
            self.body_bytes.set(Some(before.map_or(0, |bytes| bytes + slice.len() as u64)));
            if let Some(copy) = &self.copy {
                slice.clone_into(&mut copy.borrow_mut());
            }
        }
    }
}

struct OneKey(SigningKey);

impl Credentials for OneKey {
    fn find(&self, access_key: &str) -> Option<Credential<'_>> {
        (access_key == self.0.access_key)
            .then_some(Credential { index: 0, secret: &self.0.secret_key })
    }
}

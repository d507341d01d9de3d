//! Each fault that is planted in write-back is found. Those that need a rare race are sought in focused runs.

use nilas_ec::mutation::{Loss, Mutation, plant_loss};
use nilas_sim::mistake::Mistake;
use nilas_sim::write_back::early_put::put_and_delete;
use nilas_sim::write_back::{Focus, is_fleet_seed, run, run_focused};

/// A change to the node moves the seeds, so this many are tried from the recorded one on.
const SEEDS_MORE_MAX: usize = 1000;
const STALE: &str = "not linearizable";
const BACK: &str = "goes back";
const UNREADABLE: &str = "not all keys can be read";

fn violations(seed: u64, focus: Option<Focus>, mistake: Option<Mistake>) -> Vec<String> {
    match focus {
        Some(focus) => run_focused(seed, focus, mistake).violations,
        None => run(seed, mistake, false).0.violations,
    }
}

/// The first seed with a violation that has one of `words`. The seeds of fleets take longer, and have fewer races.
fn find(first_seed: u64, words: &[&str], violations: impl Fn(u64) -> Vec<String>) -> Option<u64> {
    let mut seeds = (first_seed..).filter(|seed| !is_fleet_seed(*seed)).take(SEEDS_MORE_MAX);
    seeds.find(|seed| violations(*seed).iter().any(|it| words.iter().any(|word| it.contains(word))))
}

#[test]
#[ignore = "long"]
fn each_planted_fault_is_found_by_the_rule_that_is_there_for_it() {
    let known: [(Mutation, Option<Focus>, u64, &[&str]); 10] = [
        (Mutation::AckEarly, None, 49, &[STALE, BACK]),
        (Mutation::FenceTooFew, None, 8, &[STALE, BACK]),
        (Mutation::SkipConfirm, Some(Focus::PausedOwner), 2, &[STALE]),
        (Mutation::ActivateWithoutClaim, Some(Focus::PausedTakeover), 2, &[STALE, UNREADABLE]),
        (Mutation::AttemptNotLogged, Some(Focus::CrashDuringUpload), 1, &[BACK]),
        (Mutation::UnconditionalUpload, None, 16, &[BACK]),
        (Mutation::UnresolvedIgnored, Some(Focus::CrashDuringUpload), 8, &[BACK]),
        (Mutation::RelayWithoutFlush, None, 8, &[STALE, BACK]),
        (
            Mutation::RelayNotLogged,
            Some(Focus::CrashDuringRelay),
            11,
            &["lands after written-back"],
        ),
        (Mutation::ListOriginFirst, None, 25, &[STALE]),
    ];
    assert_eq!(known.map(|(mutation, ..)| mutation), Mutation::ALL);
    std::thread::scope(|scope| {
        let searches = known.map(|(mutation, focus, first_seed, words)| {
            let search = move || {
                let mistake = Some(Mistake::WriteBack(mutation));
                let seed = find(first_seed, words, |seed| violations(seed, focus, mistake))?;
                println!("{mutation:?}: seed {seed}");
                Some((seed, violations(seed, focus, None)))
            };
            (mutation, scope.spawn(search))
        });
        for (mutation, search) in searches {
            let found = search.join().unwrap();
            let (seed, without) = found.unwrap_or_else(|| panic!("{mutation:?} is not found"));
            assert_eq!(without, Vec::<String>::new(), "{mutation:?}, seed {seed}");
        }
    });
}

#[test]
#[ignore = "long"]
fn each_planted_loss_of_acknowledged_writes_is_found() {
    let known = [
        (Loss::ReleaseTooEarly, None, 49),
        (Loss::TrustOneReplica, Some(Focus::DamagedLogEnd), 166),
        (Loss::LateCallAccepted, Some(Focus::LateLink), 1),
        (Loss::LossAcceptedBlindly, Some(Focus::NeedlessAcceptLoss), 1),
        (Loss::CompletionSkipsBarrier, None, 38),
        (Loss::EarlyPutNotLogged, None, 4),
        (Loss::EarlyPutAssumedFailed, None, 5),
    ];
    let of_a_fleet = [Loss::StopLeavesBacklog, Loss::HungStoreCounted];
    assert_eq!([&known.map(|(loss, ..)| loss)[..], &of_a_fleet].concat(), Loss::ALL);
    for (loss, focus, first_seed) in known {
        let run_seed = |seed| match loss {
            Loss::EarlyPutNotLogged | Loss::EarlyPutAssumedFailed => put_and_delete(seed),
            _ => violations(seed, focus, None),
        };
        plant_loss(Some(loss));
        let seed = find(first_seed, &[STALE, BACK, UNREADABLE, "committed without"], run_seed);
        plant_loss(None);
        let seed = seed.unwrap_or_else(|| panic!("{loss:?} is not found"));
        println!("{loss:?}: seed {seed}");
        assert_eq!(run_seed(seed), Vec::<String>::new(), "{loss:?}, seed {seed}");
    }
}

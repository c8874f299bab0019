//! The stages as a cluster runs them: in any order of packets, repeated, and with packets lost or damaged.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use proptest::prelude::*;
use quipu_analytics::audit::{AuditError, COORDINATOR, Job, Stage, read_packets};
use quipu_archive::Archive;
use quipu_crypto::id::Height;
use quipu_ledger::policy::Policy;
use quipu_ledger::verify::ChainAudit;

use super::batches::{Fault, chain_with};
use super::{Stored, random_chain};
use crate::generated::chain::{ExportedChain, approve_request};
use crate::generated::names::CAROL;

type Packets = Vec<Vec<u8>>;
type Routed = BTreeMap<u32, Packets>;

/// Runs one task, and adds its packets to `routed`.
fn task(job: &Job, stage: Stage, input: Packets, routed: &mut Routed) -> Result<Option<ChainAudit>, AuditError> {
    job.run_stage(stage, input.into_iter().map(Ok), &mut |partition, packet| {
        routed.entry(partition).or_default().push(packet.to_vec());
        Ok(())
    })
}

/// Runs all stages. `on_input` sees the packets of each task, without the plan, and may change them.
fn run(job: &Job, mut on_input: impl FnMut(Stage, &mut Packets)) -> Result<ChainAudit, AuditError> {
    let mut step = |stage, plan: &Packets, inputs: Routed, routed: &mut Routed| {
        inputs.into_values().try_fold(None, |_, mut input| {
            on_input(stage, &mut input);
            task(job, stage, [plan.clone(), input].concat(), routed)
        })
    };
    let coordinator = |routed: &mut Routed| Routed::from_iter(routed.remove_entry(&COORDINATOR));
    let mut tasks = Routed::new();
    let mut plan = Routed::new();
    task(job, Stage::List, Vec::new(), &mut tasks)?;
    let mut by_key = coordinator(&mut tasks);
    step(Stage::Map, &Vec::new(), tasks, &mut by_key)?;
    step(Stage::Plan, &Vec::new(), coordinator(&mut by_key), &mut plan)?;
    let plan = &plan[&COORDINATOR];
    let mut by_height = Routed::new();
    step(Stage::Reduce, plan, by_key, &mut by_height)?;
    let mut partials = coordinator(&mut by_height);
    step(Stage::Replay, plan, by_height, &mut partials)?;
    Ok(step(Stage::Report, plan, partials, &mut Routed::new())?.unwrap())
}

fn job_of(stored: &Stored, partitions: u16) -> Job {
    let mut job = stored.job();
    job.partitions = NonZeroU16::new(partitions).unwrap();
    job
}

#[test]
fn a_repeated_task_gives_the_same_packets_in_any_order_of_its_input() {
    let stored = Stored::new(&mut random_chain(2, 1, 10).0);
    let expected = stored.audit().unwrap();
    assert!(expected.report.ok());
    for partitions in [1, 7] {
        let mut seen = [Vec::new(), Vec::new()];
        for (attempt, seen) in seen.iter_mut().enumerate() {
            let mut job = job_of(&stored, partitions);
            job.sort_bytes <<= 4 * attempt;
            let audit = run(&job, |_, input| {
                seen.push(input.clone());
                seen.last_mut().unwrap().sort();
                if attempt == 1 {
                    input.reverse();
                }
            });
            assert_eq!(audit.unwrap(), expected);
        }
        assert!(seen[0] == seen[1]);
    }
}

#[test]
fn a_lost_or_doubled_packet_gives_no_verdict() {
    let stored = Stored::new(&mut random_chain(2, 2, 3).0);
    let job = job_of(&stored, 2);
    for stage in [Stage::Map, Stage::Plan, Stage::Reduce, Stage::Replay, Stage::Report] {
        for is_lost in [true, false] {
            let mut is_done = false;
            let result = run(&job, |current, input| {
                if current == stage && !std::mem::replace(&mut is_done, true) {
                    let last = input.pop().unwrap();
                    input.extend(vec![last; if is_lost { 0 } else { 2 }]);
                }
            });
            assert!(matches!(result, Err(AuditError::Packets(_))), "{stage:?} {is_lost}: {result:?}");
        }
    }
}

/// Otherwise a member who repeats approved requests could push a packet over its limit, and so prevent every audit.
#[test]
fn the_packets_of_a_segment_do_not_grow_with_its_repeated_requests() {
    let mut chain = ExportedChain::new(2, |_| ());
    chain.send([(CAROL, chain.upgrade(1).to_put())]);
    let names = Vec::from_iter((0..20).map(|number| format!("n{number:049}")));
    let request = |name: &String| (CAROL, approve_request(chain.request(9, name, Policy::Owned)).to_put());
    let requests = Vec::from_iter(names.iter().map(request));
    for _ in 3..8 {
        chain.send(requests.clone());
    }
    let stored = Stored::new(&mut chain);
    let job = job_of(&stored, 1);
    let mut sizes = Vec::new();
    let audit = run(&job, |stage, input| {
        if stage == Stage::Plan {
            sizes.extend(input.iter().map(Vec::len));
        }
    });
    assert!(audit.unwrap().report.ok());
    // A block asks about 40 namespaces of up to 56 bytes.
    assert!(sizes.iter().all(|size| *size < 3000), "{sizes:?}");
    for lost in 0..sizes.len() {
        let result = run(&job, |stage, input| {
            if stage == Stage::Plan {
                input.remove(lost);
            }
        });
        assert!(matches!(result, Err(AuditError::Packets(_))), "{lost}: {result:?}");
    }
}

#[test]
fn an_archive_may_grow_during_the_audit() {
    let (mut chain, mut traffic) = random_chain(2, 3, 3);
    let stored = Stored::new(&mut chain);
    assert_ne!(chain.blocks.len() % 4, 0, "the last segment must be a short one");
    let expected = stored.audit().unwrap();
    let audit = run(&job_of(&stored, 2), |_, _| {
        traffic.fill(&mut chain, 1);
        let certificate = chain.finish();
        stored.append(&chain, &certificate);
    });
    assert_eq!(audit.unwrap(), expected);
}

#[test]
fn segments_that_are_exchanged_after_the_map_give_no_verdict() {
    let [stored, other] = [4, 5].map(|seed| Stored::new(&mut random_chain(2, seed, 6).0));
    let result = run(&job_of(&stored, 1), |stage, _| {
        for entry in std::fs::read_dir(other.dir.path()).unwrap().flatten() {
            if stage == Stage::Replay {
                std::fs::copy(entry.path(), stored.dir.path().join(entry.file_name())).unwrap();
            }
        }
    });
    assert!(matches!(result, Err(AuditError::Changed(_))), "{result:?}");
}

#[test]
fn a_read_error_beyond_the_last_finding_does_not_replace_the_findings() {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(2).build().unwrap();
    for max_findings in [1, 100] {
        let mut stored = Stored::new(&mut chain_with(&[(2, Fault::FalseOutcome)]));
        stored.options.max_findings = max_findings;
        let job = job_of(&stored, 1);
        let expected = stored.audit().unwrap();
        let segment = Archive::open(stored.backend()).unwrap().segment(Height(8)).unwrap();
        let path = stored.dir.path().join(segment.name().to_string());
        let damage = |stage, _: &mut Packets| {
            if stage == Stage::Replay {
                std::fs::write(&path, "damaged").unwrap();
            }
        };
        let result = pool.install(|| run(&job, damage));
        assert_eq!(result.ok(), (max_findings == 1).then_some(expected));
    }
}

#[test]
fn no_damaged_packet_causes_a_panic() {
    let stored = Stored::new(&mut random_chain(2, 6, 1).0);
    let job = job_of(&stored, 1);
    let stages = prop::sample::select(vec![Stage::Map, Stage::Plan, Stage::Reduce, Stage::Replay, Stage::Report]);
    let config = ProptestConfig::with_cases(quipu_testkit::by_tier(20, 500));
    proptest!(config, |(stage in stages, packet: prop::sample::Index, at: prop::sample::Index, byte: u8)| {
        let _any_result = run(&job, |current, input| {
            if current == stage {
                *at.get_mut(packet.get_mut::<Vec<u8>>(input)) = byte;
            }
        });
    });
}

#[test]
fn a_stream_of_packets_is_bounded_and_must_be_whole() {
    let read = |bytes: &[u8]| read_packets(bytes).next().unwrap().map_err(|error| error.to_string());
    assert_eq!(read(&[9, 0, 0, 0, 2, 0, 0, 0, 7, 8]), Ok(vec![7, 8]));
    assert!(read(&[9, 0, 0, 0, 2, 0, 0, 0, 7]).is_err());
    assert!(read(&[0, 0, 0, 0, 1, 0, 64, 0]).unwrap_err().contains("4 MiB"));
}

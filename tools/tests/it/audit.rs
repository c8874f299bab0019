//! `quipu audit` gives the verdict of `quipu verify`. The module `spark` runs the same cases on a cluster.

pub(crate) mod cases;

use self::cases::{Cases, GENESIS, verdict};
use crate::run::quipu_json;

#[test]
fn the_audit_gives_the_verdict_of_verify_on_sound_damaged_and_forged_archives() {
    let cases = Cases::new();
    for case in &cases.all {
        println!("{}", case.name);
        let expected = cases.verified(case);
        for threads in ["1", "3"] {
            let words = ["audit", case.name, "--genesis", GENESIS, "--threads", threads];
            let output = quipu_json(cases.dir(), &words);
            let report = output.expect(if expected["ok"] == true { 0 } else { 3 }).json();
            assert_eq!(verdict(&report), expected, "{}: {report}", case.name);
        }
    }
}

//! A time proof, an attestation and the sender proof of a pruned edit, as `evidence.sh` describes them.

use crate::fixture;
use crate::run::assert_has;
use crate::run::web::python_is_there;

#[test]
fn both_verifiers_read_the_files() {
    let fixture = fixture::evidence();
    fixture.replay("files");
    if python_is_there() {
        let verify = |kind, file| fixture.verify_py(&[kind, file]).expect(0).out;
        assert_has(&verify("proof", "dated.proof"), "this was the latest state from");
        assert_has(&verify("receipt", "attested.receipt"), "its conditions held at one moment");
        assert_has(&verify("receipt", "ann.receipt"), "ann of acme, who was given this key");
    }
}

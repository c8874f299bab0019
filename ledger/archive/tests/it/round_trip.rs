//! What is written to an archive is read back, and passes the verifier.

use crate::harness::{Chain, directory};

#[test]
fn a_chain_is_read_back_and_verified_in_both_formats() {
    for (format, lag, length) in [(1, 1, 1), (1, 3, 8), (2, 1, 4), (2, 5, 2), (2, 2, 1024)] {
        let (chain, dir) = (Chain::busy(format, lag), tempfile::tempdir().unwrap());
        let backend = directory(&dir.path().join("new/archive"));
        let writer = chain.store(&backend, length).unwrap();
        assert_eq!(writer.stored(), Some(chain.last()));
        chain.assert_whole(&backend);
        let report = chain.verify(&backend).unwrap();
        assert_eq!(report.findings, []);
        assert_eq!((report.height, report.certified), (chain.last(), Some(chain.last())));
        assert_eq!(report.on_trust, 0);
    }
}

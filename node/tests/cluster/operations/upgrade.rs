//! A store written by an incompatible version: the node refuses to start, loses no data, and tells the operator what to
//! do.

use quipu_fixtures::fixture::raw::open_db;
use quipu_ledger::store::schema::{FORMAT_VERSION, RUNS_FORMAT_VERSION, UPGRADED_RUNS_FORMAT_VERSION};

use crate::processes::Processes;

#[test]
fn a_store_of_another_format_is_refused_with_the_way_to_go_on() {
    let mut network = Processes::start(1);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let client = network.client();
        network.converged(&client).await
    });
    network.stop(0);
    let data = network.dir(0).join("data");
    let write = |format: u32| {
        let store = open_db(&data);
        let meta = store.cf_handle("meta").unwrap();
        store.put_cf(meta, "format", format.to_be_bytes()).unwrap();
    };
    for (format, advice) in [
        (FORMAT_VERSION - 1, "docs/upgrading.md, \"Store formats\""),
        (UPGRADED_RUNS_FORMAT_VERSION + 1, "later version"),
    ] {
        write(format);
        let said = network.refused(0);
        assert!(said.contains(&format!("has format {format}")) && said.contains(advice), "{said}");
    }
    write(RUNS_FORMAT_VERSION);
    network.launch(0);
    runtime.block_on(async {
        let client = network.client();
        network.converged(&client).await
    });
}

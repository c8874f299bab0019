//! A node that archives and prunes gives its disk back, through kills and while another node joins.

mod full_tier {
    use std::os::unix::fs::MetadataExt as _;
    use std::path::Path;

    use quipu_testkit::files::{paths, with_extension};
    use quipu_testkit::{deleted_below, wait_for, wait_until};
    use serde_json::{Value, json};

    use crate::run::daemon::free_address;
    use crate::run::number;
    use crate::site::{Site, replace_file, surroundings};

    const MIB: u64 = 1024 * 1024;
    const SEGMENT_BLOCKS: u64 = 4;
    const VALUES: u64 = 150;
    const VALUE_BYTES: u64 = 100_000;
    /// How many of the values of a round are not deleted.
    const KEPT: usize = 10;
    /// An allowance for the headers, certificates, results, history and journal of a round.
    const NEVER_PRUNED: u64 = MIB / 2;
    /// What RocksDB preallocates for its WAL and MANIFEST, and an allowance for its logs and the index files.
    const OTHER_FILES: u64 = (128 + 4 + 8) * MIB;

    fn configure(site: &Site, node: &str) {
        let archive = site.path("archive");
        site.configure(node, |config| {
            let config = config.replace("keep_blocks = 0", "keep_blocks = 1");
            let lines = config.lines().map(|line| match line.split_once(" = ") {
                Some(("snapshot_blocks", _)) => "snapshot_blocks = 10",
                _ => line,
            });
            let config = Vec::from_iter(lines).join("\n");
            format!(
                "{config}\n[archive]\nplace = {archive:?}\ninterval_seconds = 1\nsegment_blocks = {SEGMENT_BLOCKS}\n"
            )
        });
    }

    /// Writes values, overwrites them, and deletes most.
    fn write_and_delete(site: &Site, round: u64) {
        for seed in [1, 2] {
            let values = format!("--transactions {VALUES} --value-bytes {VALUE_BYTES} --key-space round{round}-");
            site.ok(&format!("bench {values} --seed {seed} --clients 8"));
            // As in a store whose write buffers have filled, the values reach blob files before they are replaced.
            prune_all(site, round * 3 + seed, &["a"]);
        }
        let scan = site.ok(&format!("scan bench/round{round}- --limit 1000"));
        let entries = scan["entries"].as_array().unwrap();
        assert_eq!(entries.len() as u64, VALUES);
        let delete = |entry: &Value| json!({"op": "delete", "key": entry["key"]});
        site.write("deletes", Value::from_iter(entries[KEPT..].iter().map(delete)).to_string());
        site.ok("tx apply deletes");
    }

    /// Moves the clocks to `hour`, so that the blocks so far are old enough, and waits until `nodes` have pruned them.
    fn prune_all(site: &Site, hour: u64, nodes: &[&str]) {
        let last = number(&site.ok("tx put time value --timeout 60s")["height"]);
        replace_file(&site.path("clock"), &(hour * 3600).to_string());
        // The node refuses the put's expiry until its own clock has moved too.
        wait_until("a block has the new time", || site.run("tx put time value").code == Some(0));
        // These complete the archive's segment. More would delay pruning, which waits for a tenth of the kept blocks.
        for _ in 1..SEGMENT_BLOCKS {
            site.ok("tx put time value --timeout 60s");
        }
        wait_until("the blocks are pruned", || nodes.iter().all(|node| deleted_below(&site.log(node)) > last));
    }

    /// The bytes of the tables and blob files in `data`, and the disk space of all its files.
    fn disk_use(data: &Path) -> (u64, u64) {
        let allocated = |path: &_| std::fs::metadata(path).map_or(0, |file| file.blocks() * 512);
        let sum = |files: Vec<std::path::PathBuf>| files.iter().map(allocated).sum::<u64>();
        (sum(with_extension(data, "sst")) + sum(with_extension(data, "blob")), sum(paths(data)))
    }

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn disk_use_stays_within_a_bound_of_the_live_data_for_ten_rounds() {
        let mut site = Site::of(&["a"]);
        site.variables = surroundings(site.dir());
        configure(&site, "a");
        site.start("a");
        let mut nodes = vec!["a"];
        for round in 1..=10 {
            write_and_delete(&site, round);
            if round == 4 {
                site.init("b", &free_address(), &[]);
                configure(&site, "b");
                site.ok("node add b/node.pub.toml");
                site.start("b");
                wait_until("a holds a snapshot", || site.log("a").contains("created a state snapshot"));
                wait_until("b has installed it", || site.log("b").contains("state sync complete"));
                nodes.push("b");
            }
            // A kill before pruning loses the count of deleted values. One after it interrupts the compactions.
            let restart = |site: &mut Site| {
                nodes.iter().for_each(|node| site.kill(node));
                nodes.iter().for_each(|node| site.start(node));
            };
            if round % 3 == 2 {
                restart(&mut site);
            }
            prune_all(&site, round * 3 + 3, &nodes);
            if round % 3 == 0 {
                restart(&mut site);
            }

            // The bound of "Sizing" in the manual.
            let live = round * KEPT as u64 * VALUE_BYTES;
            let bound = (live * 5 / 3).max(live + 16 * MIB) + round * NEVER_PRUNED;
            for node in &nodes {
                let used = wait_for(&format!("{node} is within {bound} bytes in round {round}"), || {
                    let (store, all) = disk_use(&site.path(&format!("{node}/data")));
                    (store <= bound && all <= bound + OTHER_FILES).then_some(store).ok_or((store, all))
                });
                println!("round {round}: {node} has {used} bytes for {live} live ones");
            }
        }
        let scan = site.ok("scan bench/round --limit 1000");
        assert_eq!(scan["entries"].as_array().unwrap().len(), 10 * KEPT);
        site.run("verify archive --genesis genesis.toml").expect(0);
    }
}

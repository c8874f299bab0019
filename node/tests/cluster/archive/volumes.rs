//! Nodes on small file systems of their own: one that an outage of the archive has filled, and one that joins.

mod full_tier {
    use std::fs;

    use quipu_crypto::id::Height;

    use crate::archive::network::Network;
    use crate::archive::{PRUNING, archive_in};
    use crate::mounts::{Disks, MIB, fill};

    const SMALL: &str = "memory.write_buffers_mib = 8\ndisk.min_free_mib = 16\n";

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_node_resumes_although_the_backlog_of_one_segment_exceeds_its_free_space() {
        if !Disks::permitted() {
            return;
        }
        let root = tempfile::tempdir().unwrap();
        let place = root.path().join("archive");
        fs::write(&place, "not a directory").unwrap();
        let sections = format!("{SMALL}{PRUNING}{}", archive_in(&place).replace("segment_blocks = 8\n", ""));
        let mut network = Network::start(1, &sections);
        let disks = Disks::default();
        network.processes.stop(0);
        disks.move_to_volume(&network.processes.dir(0), 256);
        network.restart(0, &sections);
        // 20 MiB after compression.
        for _ in 0..320 {
            network.put("key", &hex::encode(quipu_crypto::random::bytes::<65_536>().unwrap()));
        }
        network.processes.stop_and_skip_replay_window();
        network.restart(0, &sections);
        (0..3).for_each(|_| _ = network.put("key", "value"));
        fill(&network.processes.dir(0), 15 * MIB);
        network.wait_for_readiness(0, 503, "less than the minimum");

        fs::remove_file(&place).unwrap();
        network.wait_for_readiness(0, 200, "");
        network.put("key", "again");
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_node_whose_data_is_a_mount_point_says_why_it_stays_behind_and_then_joins() {
        if !Disks::permitted() {
            return;
        }
        let root = tempfile::tempdir().unwrap();
        let sections = archive_in(root.path()) + PRUNING;
        let mut network = Network::start(1, &sections);
        let disks = Disks::default();
        network.write_beyond(Height(10));
        network.processes.stop_and_skip_replay_window();
        network.restart(0, &sections);
        network.write_and_wait("it has pruned", || network.processes.deleted_below(0) > Height(5));
        // The leader still has the first blocks in memory.
        network.restart(0, &sections);

        let node = network.join("[history]\nsnapshot_blocks = 0\n");
        network.wait_for_readiness(node, 503, "history.snapshot_blocks = 0 disables snapshots");
        // The failure itself has the cause, and not only a warning.
        network.wait_for_readiness(node, 503, "; this node cannot catch up: it stays at block 0");
        network.processes.wait_for_log(node, "this node cannot catch up");
        network.processes.stop(node);
        let dir = network.processes.dir(node);
        disks.move_to_volume(&dir.join("data"), 256);
        // What an earlier version leaves of a download, on another file system.
        fs::create_dir_all(dir.join("arrival/chunks")).unwrap();
        network.restart(node, SMALL);
        network.wait_for_backfill(node);
        network.wait_for_readiness(node, 200, "");
        assert!(dir.join("data/lost+found").exists() && !dir.join("arrival").exists());

        // A kill after the old store's `CURRENT` was removed.
        network.processes.stop(node);
        let whole = quipu_fixtures::fixture::raw::copy_of(&dir.join("data"));
        fs::create_dir(dir.join("data/arrival.complete")).unwrap();
        for file in quipu_testkit::files::paths(whole.path()).iter().filter(|path| path.is_file()) {
            fs::copy(file, dir.join("data/arrival.complete").join(file.file_name().unwrap())).unwrap();
        }
        fs::remove_file(dir.join("data/CURRENT")).unwrap();
        network.restart(node, SMALL);
        network.wait_for_readiness(node, 200, "");
    }
}

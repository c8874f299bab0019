//! A network with many members, changes and blocks behind it costs a client no more than a young one. The tests count
//! bytes, and measure no time.

use std::fmt::Write as _;

use quipu_crypto::key::SecretKey;
use quipu_testkit::by_tier;
use serde_json::Value;

use crate::run::{assert_has, number};
use crate::site::Site;
use crate::site::link::{Links, Quality};
use crate::slow_links::{fill, init_behind};

/// A network of one node behind a relay that counts.
struct Counted {
    site: Site,
    links: Links,
    /// The address that bypasses the relay.
    direct: String,
}

impl Counted {
    fn start() -> Self {
        let mut site = Site::new();
        let links = Links::new();
        let direct = init_behind(&mut site, &links, "a", Quality::lossless(0, 1_000_000_000));
        site.found();
        site.start_all();
        site.put("first");
        Self { site, links, direct }
    }

    /// The bytes that a command downloads.
    fn download(&self, line: &str) -> usize {
        let [_, before] = self.links.traffic(&self.direct);
        self.site.ok(line);
        let [_, after] = self.links.traffic(&self.direct);
        after - before
    }
}

fn new_key() -> String {
    SecretKey::generate().unwrap().public().to_string()
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn everyday_commands_download_no_more_after_many_changes() {
        let network = Counted::start();
        let site = &network.site;
        let mut members = "name,key,roles\n".to_owned();
        (0..1_000).for_each(|number| writeln!(members, "staff-{number},{},writer", new_key()).unwrap());
        site.write("staff.csv", members);
        site.ok("member add --file staff.csv");
        site.ok("namespace add cash --policy assets --writers everyone");
        site.ok("member revoke staff-1");
        let downloads = |round: &str| {
            let add = format!("member add {round} {}", new_key());
            ["tx put key value", "tx put key value --wait certified", "block show", "network status", &add]
                .map(|line| network.download(line))
        };
        let young = downloads("early");
        for number in 0..by_tier(20, 100) {
            site.ok(&format!("member set-roles staff-0 writer desk-{number}"));
        }
        let aged = downloads("late");
        println!("young: {young:?}, aged: {aged:?}");
        assert!(young.iter().zip(aged).all(|(young, aged)| aged < 3 * young));
        assert!(aged[0] < 32_000, "the keys of the members alone take that much");
        assert_has(&site.run(&format!("member add staff-1 {}", new_key())).expect(1).err, "reuses the name");
    }

    /// The first ranges are chosen for tiny blocks, so the node must cut them short at the large ones.
    #[test]
    #[ignore = "full tier"]
    fn a_reader_gets_each_block_once_when_tiny_blocks_alternate_with_large_ones() {
        let network = Counted::start();
        let site = &network.site;
        for _ in 0..2 {
            site.ok("bench --clients 1 --transactions 600");
            fill(site, &format!("{}@{}", site.key("a"), network.direct), 2_000);
        }
        let last = number(&site.ok("tx put last value")["height"]);
        let watched = site.run(&format!("watch --from 1 --limit {last}")).expect(0).out;
        let heights = watched.lines().map(|line| number(&serde_json::from_str::<Value>(line).unwrap()["height"]));
        assert!(heights.eq(1..=last));
    }
}

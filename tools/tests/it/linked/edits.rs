//! Adding a shard to a network whose organisations edit their own members.

mod full_tier {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    use std::time::Duration;

    use quipu_crypto::key::SecretKey;
    use quipu_ledger::members::{MemberEdit, NewKey};
    use quipu_ledger::result::Outcome;
    use quipu_ledger::step::Step;
    use quipu_node::clock;
    use quipu_testkit::wait_until;

    use crate::fixture;
    use crate::generated::names::name;
    use crate::linked::one_network::{key, start, two_shards};
    use crate::run::assert_has;
    use crate::run::network::Network;

    const ALONE: &str = "--alone --administrator administrator.key";

    /// Two shards with the member `clerk`, whose organisation may give it new keys. `south` is running.
    fn delegated() -> Network {
        let net = two_shards("");
        start(&net, "south");
        net.ok_all(&[
            "key generate clerk.key",
            "key generate new.key",
            "member add clerk clerk.key --role writer",
            "organisation delegate development --rotate",
        ]);
        net
    }

    fn is_accepted(net: &Network, ledger: &str, file: &str) -> bool {
        let listed = net.run(&format!("node list --network {ledger} --key {file}"));
        if listed.code == Some(0) {
            return true;
        }
        listed.fails(6, "stranger");
        false
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_new_shard_takes_the_keys_in_force_and_later_edits_work_on_all_shards() {
        let net = delegated();
        net.ok_all(&[
            "key generate temp.key",
            "key generate back.key",
            // The new shard's genesis lacks this organisation.
            "key generate bank.key",
            "genesis organisation bank --administrator bank.key --out bank.toml",
            "organisation add bank.toml",
            "organisation delegate bank",
            "member add temp temp.key --role writer",
            // The new shard lists this key before an edit ends it on the others.
            "member add temp temp.key --role writer --network south",
            &format!("member rotate clerk new.key {ALONE}"),
            &format!("member revoke temp {ALONE}"),
        ]);
        let added = net.run_text("shard add south").expect(0).err;
        assert!(!added.contains("differ"), "{added}");
        assert_eq!(
            ["clerk.key", "temp.key", "new.key"].map(|file| is_accepted(&net, "south", file)),
            [false, false, true]
        );
        net.ok("doctor .");
        // The new shard lists the revoked member with a placeholder.
        let url = crate::run::text(&net.ok("network status --dir south")["nodes"][0]["http"]);
        let shown = quipu_testkit::http::get(url.trim_start_matches("http://"), "/v1/network").expect(200);
        assert_eq!(shown["revoked_members"][0]["name"], "temp");
        assert!(!shown["members"].to_string().contains("temp"));
        assert_eq!(net.ok("member list --network south")["revoked_members"][0]["name"], "temp");

        // The new shard has no record of the edit that ended this key.
        for how in ["", ALONE] {
            net.run(format!("member rotate temp clerk.key --network south {how}").trim_end())
                .fails(1, "invalid_change");
            assert!(!is_accepted(&net, "south", "clerk.key"));
        }

        net.ok(&format!("member rotate temp back.key {ALONE}"));
        net.ok(&format!("tx put {} 1 --key back.key", key(&net, "shard1", "south")));
        net.ok(&format!("member revoke clerk {ALONE}"));
        assert!(!is_accepted(&net, "south", "new.key") && !is_accepted(&net, "shard1", "new.key"));
        net.ok("doctor .");

        net.ok("organisation delegate development --withdraw --network south --this-shard");
        let found = net.run("doctor .").expect(1).out;
        assert_has(&found, "the delegation to development: absent on south");
        assert_has(&found, "quipu organisation delegate");
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn an_edit_that_missed_the_first_shard_neither_blocks_a_new_shard_nor_is_undone_there() {
        let net = delegated();
        net.ok(&format!("member revoke clerk {ALONE} --network shard2 --this-shard"));
        net.run_text("shard add south").complains(0, "differ in the key of member clerk");
        assert!(!is_accepted(&net, "south", "clerk.key") && is_accepted(&net, "shard1", "clerk.key"));
        net.ok(&format!("member revoke clerk {ALONE}"));
        net.ok("doctor .");
    }

    /// Gives `clerk` one new key after another on one shard, without a pause, and counts them in `count`.
    async fn edit_until(net: &Network, shard: &str, count: &AtomicU64, stop: &AtomicBool) {
        let timeout = Duration::from_secs(120);
        let ledger = crate::load::ledger(&net.path(shard), &net.path("client.key"), timeout);
        let administrator = net.secret_key("administrator.key");
        let listed = net.secret_key("clerk.key").public();
        let organisation = name("development");
        let member = name("clerk");
        while !stop.load(Ordering::Relaxed) {
            let secret = SecretKey::generate().unwrap();
            let consent = secret.sign(&NewKey::consent_hash(&organisation, &member, &secret.public()));
            let edit = MemberEdit {
                organisation: organisation.clone(),
                before: count.load(Ordering::Relaxed),
                name: member.clone(),
                listed,
                new: Some(NewKey { key: secret.public(), consent }),
            };
            let operations = Step::EditMember(Box::new(edit)).operations(ledger.network(), &|_| None);
            let signed = fixture::signed_by(&administrator, ledger.network(), clock::wall().plus(60_000), operations);
            let status = ledger.client.submit_until_final(&signed, true, timeout).await.unwrap();
            assert_eq!(status.outcome, Outcome::Applied);
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn buckets_move_while_an_organisation_edits_in_every_block() {
        let net = delegated();
        let moving = key(&net, "shard1", "south");
        net.ok(&format!("tx put {moving} kept"));
        let runtime = quipu_client::transport::runtime().unwrap();
        let stop = AtomicBool::new(false);
        let counts = [AtomicU64::new(0), AtomicU64::new(0)];
        let edits = || counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        std::thread::scope(|scope| {
            // The two shards get different keys, so they never agree.
            scope.spawn(|| {
                runtime.block_on(async {
                    let first = edit_until(&net, "shard1", &counts[0], &stop);
                    let second = edit_until(&net, "shard2", &counts[1], &stop);
                    futures_util::future::join(first, second).await
                })
            });
            let added = scope.spawn(|| {
                wait_until("both shards have an edit", || !edits().contains(&0));
                let before = edits();
                net.ok("shard add south --timeout 120s");
                assert!(edits().iter().zip(before).all(|(after, before)| *after > before));
            });
            let added = added.join();
            stop.store(true, Ordering::Relaxed);
            added.unwrap();
        });
        assert_eq!(net.ok(&format!("tx put {moving} moved --if-value kept"))["shard"], "south");
        assert!(!is_accepted(&net, "south", "clerk.key"));

        let found = net.run("doctor .").expect(1).out;
        assert_has(&found, "the key of member clerk");
        assert_has(&found, "--alone");
        net.ok(&format!("member rotate clerk new.key {ALONE}"));
        net.ok("doctor .");
    }
}

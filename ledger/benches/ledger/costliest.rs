//! Measures the costliest blocks that application rules allow, through a real store and on one thread.
//!
//! Each hostile block alternates with a block of the same size that has the smallest plain puts, as many to a transaction
//! as the hostile one has operations. The result is the median ratio of their CPU times. A block whose transactions
//! exhaust their budget writes nothing; one that stopped just short of that would cost at most one plain block more.

use quipu_crypto::id::{Incarnation, TimeMs};
use quipu_fixtures::generated::chain::{ExportedChain, grant};
use quipu_fixtures::generated::names::{CAROL, approvals, member, namespace, put_bytes};
use quipu_fixtures::linked::pay;
use quipu_ledger::codec;
use quipu_ledger::governance::{Approved, GovernanceAction, GovernanceRequest, Level};
use quipu_ledger::intent::{Intent, Leg, SignedIntent};
use quipu_ledger::limits::{BLOCK_CUT_BYTES, MAX_DISCARD_BUCKETS, MAX_MEMO_BYTES};
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::result::Outcome;
use quipu_ledger::rule_list::{NamedRule, RuleList, Trigger};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::shard::{Bucket, BucketSet, DiscardStep};
use quipu_ledger::step::Step;
use quipu_ledger::store::{Executor, LogChange, Store};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};

use crate::fixture::{self, delete, put, require};
use crate::measure::{median, temp_dir, thread_cpu_time};

/// The namespaces with and without rules. Short names fit the most transactions into a block.
const RULED: &str = "r";
const PLAIN: &str = "p";
/// The number of further namespaces with rules, and of distinct old values.
const MANY: usize = 256;

struct Ledger {
    store: Store,
    /// `None` only during a restart.
    executor: Option<Executor>,
    tip: ChainTip,
    rounds: usize,
    requests: u64,
    transactions: u128,
    plain_keys: usize,
    /// The `on` of new rules.
    on: u8,
    /// The memo of hostile transactions.
    memo: Vec<u8>,
}

fn key(number: usize) -> String {
    format!("{number:x}")
}

/// A check that evaluates `body`, with `x` bound to `operand`, until the budget is exhausted. `body` must not be false.
fn endless(operand: &str, body: &str) -> String {
    let open = "l.all(i,".repeat(7);
    let close = ")".repeat(9);
    format!("[{operand}].all(x,[[0,0,0,0,0,0,0,0]].all(l,{open}{body}{close}")
}

/// The longest list or map of `item`s whose first use as JSON costs at most `steps`.
fn json(steps: usize, [open, close]: [char; 2], item: impl Fn(usize) -> String) -> String {
    let first = item(0) + ",";
    let sixteenths = 32 * first.matches([',', ':', '[', '{', '\\']).count() + 3 * first.len();
    format!("{open}{}{close}", Vec::from_iter((0..16 * steps / sixteenths).map(item)).join(","))
}

fn unsorted_fields(steps: usize, digits: usize) -> String {
    json(steps, ['{', '}'], |number| format!("\"{:0digits$x}\":1.2", number * 40_503 % 65_536))
}

impl Ledger {
    fn create(dir: &std::path::Path, rounds: usize) -> Self {
        let mut chain = ExportedChain::new(2, |membership| {
            for name in (0..MANY).map(key).chain([RULED, PLAIN].map(str::to_owned)) {
                grant(membership, &name, &[Grant::Everyone]);
            }
            for member in &mut membership.members {
                member.roles = (0..64).map(|number| format!("role-{number:058}")).collect();
            }
        });
        chain.send([(CAROL, chain.upgrade(Level::APPLICATIONS.0).to_put())]);
        chain.add_policies();
        let store = Store::create(dir, chain.tip.network(), &chain.blocks[0], Incarnation::default()).unwrap();
        let mut executor = Executor::open(&store).unwrap();
        for block in &chain.blocks[1..] {
            store.write_log(&[LogChange::Append(block.clone())], true).unwrap();
            executor.execute(block).unwrap();
        }
        Self {
            store,
            executor: Some(executor),
            requests: chain.next_sequence(),
            tip: chain.tip,
            rounds,
            transactions: 0,
            plain_keys: 0,
            on: 7,
            memo: Vec::new(),
        }
    }

    /// Executes a block of as many `transactions` as fit into `bytes`. Returns its CPU time in seconds, its size, and
    /// how many transactions a rule refused or were out of turn. All others must be applied.
    fn execute(&mut self, bytes: usize, transactions: impl Iterator<Item = Vec<Operation>>) -> (f64, usize, usize) {
        let expires_at = self.tip.header().time.plus(30_000);
        let model = fixture::transaction(self.tip.network(), 0, 0, expires_at, vec![delete(PLAIN, "0")]);
        let mut signed = Vec::new();
        let mut size = 0;
        for operations in transactions {
            self.transactions += 1;
            let nonce = self.transactions.to_le_bytes();
            let body = TransactionBody { nonce, operations, memo: self.memo.clone(), ..*model.body() };
            // The store checks no signature.
            let encoded = [codec::encode(&body), vec![0; 64]].concat();
            if size + encoded.len() > bytes {
                break;
            }
            size += encoded.len();
            signed.push(SignedTransaction::decode(encoded).unwrap());
        }
        let block = fixture::next(&self.tip, fixture::transactions_of(signed));
        self.tip = self.tip.extend(&block).unwrap();
        self.store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
        let executor = self.executor.as_mut().unwrap();
        let before = thread_cpu_time();
        let results = executor.execute(&block).unwrap().results;
        let time = (thread_cpu_time() - before).as_secs_f64();
        let failed = results.iter().filter(|result| result.outcome != Outcome::Applied).count();
        let refused =
            executor.details().iter().filter(|(_, detail)| matches!(detail, Detail::RuleFailed | Detail::OutOfTurn));
        assert_eq!(refused.count(), failed, "{:?}", executor.details().first());
        (time, size, failed)
    }

    fn apply(&mut self, operations: Vec<Operation>) {
        assert_eq!(self.execute(usize::MAX, [operations].into_iter()).2, 0);
    }

    fn request(&mut self, namespace: &str, checks: &[String]) -> Vec<Operation> {
        let rules = checks.iter().enumerate().map(|(number, check)| NamedRule {
            name: key(number),
            prefix: Vec::new(),
            on: self.on,
            check: check.clone(),
            message: self.requests.to_string(),
        });
        let request = GovernanceRequest {
            network: self.tip.network(),
            sequence: self.requests,
            expires_at: TimeMs(u64::MAX),
            action: GovernanceAction::SetRules(Namespace::new(namespace).unwrap(), RuleList(rules.collect())),
        };
        self.requests += 1;
        let approvals = approvals(&request.hash(), 2);
        Approved { request, approvals }.operations()
    }

    fn set_rules(&mut self, namespace: &str, checks: &[String]) {
        let request = self.request(namespace, checks);
        self.apply(request);
    }

    /// Gives the first [`MANY`] keys distinct values, which are `value` with some white space, and moves them to disk.
    fn store_values(&mut self, value: &str) {
        self.set_rules(RULED, &[]);
        for number in 0..MANY {
            let padding = format!("{number:08b}").replace('0', " ").replace('1', "\t");
            self.apply(vec![put(RULED, &key(number), &format!("{padding}{value}"))]);
        }
        self.store.flush().unwrap();
    }

    /// Prints the cost of the blocks that `hostile` executes, against plain transactions of `width` puts.
    fn compare(&mut self, name: &str, width: usize, hostile: impl Fn(&mut Self) -> (f64, usize, usize)) {
        let mut times = Vec::new();
        let mut ratios = Vec::new();
        let mut refused = 0;
        for _ in 0..self.rounds {
            let (time, size, count) = hostile(self);
            let mut next = self.plain_keys;
            let plain = std::iter::repeat_with(|| {
                next += width;
                (next - width..next).map(|number| put(PLAIN, &format!("{number:06x}"), "")).collect()
            });
            let memo = std::mem::take(&mut self.memo);
            let (plain_time, plain_size, _) = self.execute(size, plain);
            self.memo = memo;
            times.push(time * 1e3);
            ratios.push(time / size as f64 / (plain_time / plain_size as f64));
            self.plain_keys = next;
            refused = count;
        }
        println!("{name:52} {refused:7} {:8.1} {:6.1}", median(times), median(ratios));
    }

    /// Measures full blocks under `checks`. `transaction` gets a position in the block.
    fn measure(&mut self, name: &str, checks: &[String], transaction: impl Fn(usize) -> Vec<Operation>) {
        self.set_rules(RULED, checks);
        self.compare(name, transaction(0).len(), |ledger| ledger.execute(BLOCK_CUT_BYTES, (0..).map(&transaction)));
    }

    /// Measures the first block after a restart, which has one transaction for each of [`MANY`] keys or namespaces.
    fn measure_cold(&mut self, name: &str, operation: impl Fn(usize) -> Operation) {
        self.compare(name, 1, |ledger| {
            ledger.executor = None;
            ledger.executor = Some(Executor::open(&ledger.store).unwrap());
            ledger.execute(BLOCK_CUT_BYTES, (0..MANY).map(|number| vec![operation(number)]))
        });
    }
}

fn smallest_put(number: usize) -> Vec<Operation> {
    vec![put(RULED, &key(number), "0")]
}

fn expressions(ledger: &mut Ledger) {
    let text = "'aaaaaaaaaaaaaaa'";
    let decimal = "decimal('1234567890123456789012345678901234567e-400')";
    let cases = [
        ("iterations", "0", "true"),
        ("errors", "0", "x.a.b"),
        ("lists", "0", "[[x],[x]]"),
        ("maps", "0", "{'c':x,'b':x,'a':x}"),
        ("macros", "0", "l.map(a,a).filter(a,true)"),
        ("concatenation", text, "x+x+x"),
        ("split", text, "x.split('aaaaaaab')"),
        ("search", text, "!x.contains('aaaaaaab')"),
        ("decimal products", "[decimal('7450580596923828125'),134217728]", "x[0]*x[1]"),
        ("decimal differences", decimal, "x-x-x"),
        ("decimals as text", "decimal('1.234567890123')", "string(decimal(string(x)))"),
        ("decimals from text", "'1.2345678901232'", "decimal(x)"),
        ("long decimals as text", decimal, "string(x)"),
        ("dates", "'2027-01-31T12:00:00.12345+01:00'", "unix_ms(x)"),
        ("a small pattern", "'aaaa'", "!x.matches('a*b')"),
        ("a large pattern, short text", "''", "!x.matches('(a?){255}b')"),
        ("a large pattern, longer text", text, "!x.matches('.{0,200}b')"),
        ("alternatives", text, "!x.matches('(.|.|.|.|.|.|.|.)*b')"),
        ("empty groups", "''", &format!("!x.matches('{}c')", "(|)".repeat(500))),
        ("mixed groups", text, &format!("!x.matches('{}c')", "(|)a?(a)*(a|b|)(|)(|)(^|a)a*".repeat(20))),
        ("reads", "key", "raw('r',x)"),
        ("64 roles", "0", "!sender.roles.exists(r,r=='')"),
    ];
    for (name, operand, body) in cases {
        ledger.measure(name, &[endless(operand, body)], smallest_put);
    }
    ledger.measure("64 rules", &vec!["key!=op&&new==0&&time>0".to_owned(); 64], smallest_put);
    let long_text = format!("\"{}\"", "a".repeat(60_000));
    let check = [endless("0", "!new.matches('(.|.|.|.|.|.|.|.|.|.|.|.|.)*b')")];
    ledger.measure("a pattern on 60 kB", &check, |number| vec![put(RULED, &key(number), &long_text)]);
}

/// The functions and the smaller pattern sizes of level 6.
fn further_expressions(ledger: &mut Ledger) {
    let list = |count: usize, item: fn(usize) -> String| {
        format!("[{}]", Vec::from_iter((0..count).map(|number| item(number * 37 % 101))).join(","))
    };
    let decimal = |number| format!("decimal('1{number}34567890123456789012345e-{}')", number % 9);
    let text = "'aaaaaaaaaaaaaaa'";
    let long = format!("'{}'", "a".repeat(1_000));
    let counted = format!("!x.matches('{}b')", ".{0,255}".repeat(4));
    let cases = [
        ("counted repeats, short text", "''", counted.as_str()),
        ("counted repeats, longer text", "'aaaa'", &counted),
        ("many short counted repeats", text, &format!("!x.matches('{}b')", "a{0,}.{0,1}a{1,}".repeat(60))),
        ("large classes", text, "!x.matches('[a-z0-9A-Z_.+]{0,100}!')"),
        ("classes beyond ASCII", "'ééééééé'", "!x.matches('[a-zé]{0,100}!')"),
        ("sha256 of nothing", "''", "sha256(x)"),
        ("sha256 of 1 kB", &long, "sha256(x)"),
        ("sums of ints", &list(100, |number| number.to_string()), "x.sum()"),
        ("sums of decimals", &list(40, decimal), "x.sum()"),
        ("distinct, one element", "[0]", "x.distinct().distinct().distinct()"),
        ("distinct decimals", &list(15, decimal), "x.distinct()"),
        ("distinct strings", &list(63, |number| format!("'{number:015}'")), "x.distinct()"),
        ("ASCII cases", text, "x.upperAscii().lowerAscii().upperAscii()"),
        ("ASCII cases of 1 kB", &long, "x.upperAscii()"),
    ];
    for (name, operand, body) in cases {
        ledger.measure(name, &[endless(operand, body)], smallest_put);
    }
}

fn payments(ledger: &mut Ledger) {
    let payee = "{'owner':'member:b','label':null}";
    for (name, count, id) in [("no payment", 0, "i"), ("100 payments", 100, "i"), ("100 other payments", 100, "j")] {
        let check = [endless(payee, "paid('cash','EUR',x,'i')")];
        ledger.measure(&format!("paid: {name}"), &check, |number| {
            [smallest_put(number), vec![pay(id, "a", "b", 1); count]].concat()
        });
    }
}

fn whole_transactions(ledger: &mut Ledger) {
    ledger.store_values("0");
    ledger.on = Trigger::Transaction.bit();
    for (name, width, prefix) in [("one key", 1, "''"), ("256 keys", MANY, "''"), ("none of 1,024 keys", 1024, "'x'")] {
        ledger.measure(&format!("changes: {name}"), &[endless(prefix, "changes('r',x)")], |first| {
            Vec::from_iter((0..width).map(|number| delete(RULED, &key(first % MANY + number))))
        });
    }
    let checks = vec!["has(sender.roles)&&type(memo)==string".to_owned(); 64];
    (0..8).for_each(|number| ledger.set_rules(&key(number), &checks));
    ledger.measure("64 rules on transaction that use the sender", &checks, smallest_put);
    let in_each = |_| Vec::from_iter((0..8).map(|number| delete(&key(number), "0")));
    ledger.measure("the same in 8 namespaces", &[], in_each);
    ledger.memo = "é".repeat(MAX_MEMO_BYTES / 2).into();
    ledger.measure("the same with the longest memo", &[], in_each);
    ledger.on = 7;
    ledger.measure("1,024 writes that use the sender and that memo", &checks[..1], |_| {
        (0..1024).flat_map(smallest_put).collect()
    });
}

fn claims(ledger: &mut Ledger) {
    ledger.on = Trigger::Claim.bit() | Trigger::HandOver.bit();
    ledger.set_rules("deeds", &["has(sender.roles)&&type(old)!=int&&has(new.owner)".to_owned()]);
    ledger.measure("1,024 claims or hand-overs", &[], |_| {
        Vec::from_iter(
            (0..1024).map(|number| put_bytes("deeds.owner", key(number).as_bytes(), &member("alice").encode())),
        )
    });
}

fn discards(ledger: &mut Ledger) {
    let step = Step::Discard(DiscardStep {
        namespace: namespace(PLAIN),
        done: Bucket::all().take(MAX_DISCARD_BUCKETS).collect(),
        rest: BucketSet::default(),
    });
    let operations = step.operations(ledger.tip.network(), &|_| None);
    ledger.store_values("0");
    ledger.measure("discards of 64 buckets, out of turn", &[], |_| operations.clone());
}

fn intents(ledger: &mut Ledger) {
    ledger.set_rules(RULED, &[endless("0", "!key.matches('.{0,200}b')")]);
    ledger.compare("intents", 1, |ledger| {
        let home = ledger.tip.network();
        let signer = fixture::member_key(0);
        let deadline = ledger.tip.header().time.plus(30_000);
        let steps = (0..).map(|number| {
            let legs = vec![Leg { network: home, signer: signer.public(), operations: smallest_put(number) }];
            let mut signed = SignedIntent::new(Intent { nonce: [0; 16], deadline, home, legs });
            signed.sign(&signer);
            Step::Execute(signed).operations(home, &|_| None)
        });
        ledger.execute(BLOCK_CUT_BYTES, steps)
    });
}

fn wide_transactions(ledger: &mut Ledger) {
    ledger.store_values("0");
    let reads = [format!(
        "[{}].all(k,get('r',k)==0)",
        Vec::from_iter((0..MANY).map(|number| format!("'{}'", key(number)))).join(",")
    )];
    ledger.measure("256 declared reads", &reads, |_| {
        let declared = (0..MANY).map(|number| require(RULED, &key(number), Condition::Present));
        declared.chain([delete(RULED, "absent")]).collect()
    });
    let check = ["has(sender.roles)&&old!=1".to_owned()];
    ledger.measure("1,024 writes that use the sender", &check, |_| (0..1024).flat_map(smallest_put).collect());
}

fn old_values(ledger: &mut Ledger) {
    let check = ["old==0".to_owned()];
    let remove = |number| delete(RULED, &key(number % MANY));
    // What the smallest transaction can pay for.
    let list = |item: &str| json(3_990, ['[', ']'], |_| item.to_owned());
    let values = [
        ("zeros", list("0")),
        ("short decimals", list("1.6")),
        ("long decimals", list("1.2345678901234")),
        ("nested lists", list("[[[[[[[[]]]]]]]]")),
        ("small maps", list(r#"{"b":0,"":0}"#)),
        ("escapes", list(r#""\u20ac""#)),
        ("strings", list("\"éaéaéaéaa\"")),
        ("short unsorted fields", unsorted_fields(3_990, 4)),
        ("long unsorted fields", unsorted_fields(3_990, 11)),
        ("64 kB that are only loaded", "0".repeat(63_900)),
    ];
    for (name, value) in values {
        ledger.store_values(&value);
        ledger.measure(&format!("old value: {name}"), &check, |number| vec![remove(number)]);
    }
    ledger.store_values(&unsorted_fields(102_000, 11));
    ledger.measure("old value of 250 kB, not affordable", &check, |number| vec![remove(number)]);
    let padding = " ".repeat(24_650);
    ledger.measure("old value of 250 kB, just affordable", &check, |number| {
        vec![put(RULED, &key(number % MANY), &padding)]
    });
    ledger.measure_cold("old value of 250 kB, first use after a restart", remove);
}

fn large_lists(ledger: &mut Ledger) {
    let largest = |item: &str| vec![format!("true||[{}]", vec![item; 4_050 / (item.len() + 1)].join(",")); 8];
    for (name, item) in [("nodes", "0"), ("patterns", "op.matches('(a?){255}')")] {
        ledger.compare(&format!("requests with the most {name}"), 1, |ledger| {
            let requests = [0, 1, 2, 3].map(|number| ledger.request(&key(number), &largest(item)));
            ledger.execute(usize::MAX, requests.into_iter())
        });
    }
    (0..MANY).for_each(|number| ledger.set_rules(&key(number), &largest("op.matches('(a?){255}')")));
    ledger.measure_cold("256 lists of 32 KiB, first use after a restart", |number| put(&key(number), "0", ""));
}

pub(crate) fn run(rounds: usize) {
    println!("CPU time to execute a block, and its ratio to plain puts of the same size; medians of {rounds} rounds");
    println!("{:52} refused       ms  ratio", "block");
    for group in [
        expressions,
        further_expressions,
        payments,
        whole_transactions,
        claims,
        discards,
        intents,
        wide_transactions,
        old_values,
        large_lists,
    ] {
        let dir = temp_dir();
        group(&mut Ledger::create(dir.path(), rounds));
    }
}

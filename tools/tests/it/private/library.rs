//! The Rust library on a vault whose calls the test observes: races with other commands, and the cost of `sync`.

use std::io::{self, Read};
use std::ops::Range;
use std::sync::{Arc, Mutex, Once};
use std::time::Instant;
use std::{fmt, mem};

use futures_util::{StreamExt as _, stream};
use quipu_archive::directory_backend;
use quipu_client::private::{Backend, Identity, StoredObject, Vault};

use crate::private::kills::is_killed;
use crate::private::{Consortium, MARKER};
use crate::site::compile_library;

/// A backend that first passes the name of each call to a function.
struct Observed<F>(Arc<dyn Backend>, F);

fn observed(test: &Consortium, vault: &str, before: impl Fn(&'static str) + Send + Sync + 'static) -> Vault {
    Vault::new(Arc::new(Observed(directory_backend(&test.path(vault)), before)))
}

impl<F> fmt::Display for Observed<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<F: Fn(&'static str) + Send + Sync> Backend for Observed<F> {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        self.1("list");
        self.0.list(prefix)
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        self.1("read");
        self.0.read(name, range)
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        self.1("read");
        self.0.read_tail(name, length)
    }

    fn write(&self, name: &str, contents: &mut dyn Read) -> io::Result<()> {
        self.1("write");
        self.0.write(name, contents)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.1("delete");
        self.0.delete(name)
    }
}

#[tokio::test]
async fn an_overtaken_write_loses_no_reader_and_leaves_no_file_of_an_erased_key() {
    let test = Arc::new(Consortium::up());
    let (deals, identity) = test.library("acme").await;
    // A vault whose first write waits for a whole command.
    let overtaken = |vault, line: &'static str| {
        let other = Arc::clone(&test);
        let once = Once::new();
        observed(&test, vault, move |call| {
            if call == "write" {
                once.call_once(|| drop(other.private("acme", line).expect(0)));
            }
        })
    };
    for key in ["a", "b", "c"] {
        test.put(key);
    }
    let put = async |vault: &Vault| deals.put(vault, &identity, "a", MARKER.as_bytes(), &[]).await;
    let shared = overtaken("shared", "share a --with city");
    assert_eq!(put(&shared).await.unwrap_err().code(), "conflict");
    put(&shared).await.unwrap();
    test.assert_reads("city", "a");

    assert_eq!(put(&overtaken("shared", "erase a")).await.unwrap_err().code(), "erased");
    let refused = deals.share(&overtaken("shared", "erase b"), &identity, "b", "city").await;
    assert_eq!(refused.unwrap_err().code(), "erased");
    let copy = overtaken("copy", "erase c");
    deals.sync(&copy, &identity, Some(&shared), |_, _| ()).await.unwrap();
    // The loser of a race for a new key could never erase its files.
    let taken = overtaken("shared", "put d --value-file value --vault bank --key bank.key --identity bank.identity");
    deals.put(&taken, &identity, "d", b"late", &[]).await.unwrap_err();
    assert_eq!(["shared", "copy"].map(|vault| test.files(vault).len()), [0, 0]);

    // Re-encryption writes a file that it has read before the erasure.
    test.put("e");
    test.private("acme", "init --post-quantum").expect(0);
    let hybrid = Identity::load(&test.path("acme.identity")).unwrap();
    let report = deals.sync(&overtaken("shared", "erase e"), &hybrid, None, |_, _| ()).await.unwrap();
    assert_eq!([report.reencrypted, report.deleted, test.files("shared").len()], [1, 1, 0]);
}

mod full_tier {
    use super::*;

    /// With `--no-capture`, this also prints the times of `quipu private sync`. `QUIPU_PRIVATE_VALUES` sets the larger
    /// size, which must be a multiple of 1,000.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "full tier: searches a large amount of data"]
    async fn the_work_of_sync_is_proportional_to_the_number_of_values() {
        let test = Consortium::up();
        let calls = Arc::new(Mutex::new(Vec::new()));
        let (deals, identity) = test.library("acme").await;
        let [shared, restored] = ["shared", "restored"].map(|vault| {
            let calls = Arc::clone(&calls);
            observed(&test, vault, move |call| calls.lock().unwrap().push(call))
        });
        compile_library(test.dir(), "kill");
        let mut work = Vec::new();
        let largest = usize::try_from(quipu_testkit::number("QUIPU_PRIVATE_VALUES", 2_000)).unwrap();
        for new in [0..largest / 4, largest / 4..largest] {
            let size = new.end;
            let put = async |vault, key: String| drop(deals.put(vault, &identity, &key, &[7; 100], &[]).await.unwrap());
            let values = stream::iter(new).for_each_concurrent(32, |n| put(&shared, format!("value/{n}")));
            values.await;
            for n in 0..size / 250 {
                put(&restored, format!("erased/{size}/{n}")).await;
                deals.erase(&shared, &format!("erased/{size}/{n}")).await.unwrap();
            }

            calls.lock().unwrap().clear();
            let mut progress = Vec::new();
            let synced = deals.sync(&restored, &identity, Some(&shared), |done, total| {
                progress.push((done, total));
            });
            let report = synced.await.unwrap();
            assert_eq!([report.checked, report.copied, report.deleted], [size, size, size / 250]);
            assert!(progress.len() > size && progress.is_sorted());
            assert!(progress.last().is_some_and(|(done, total)| done == total));
            let calls = mem::take(&mut *calls.lock().unwrap());
            let listings = calls.iter().filter(|call| **call == "list").count();
            work.push((listings, calls.len() - listings));

            // The backend, too, must not read the whole directory for each file.
            for line in ["sync --vault copy --from shared", "sync --vault copy"] {
                let start = Instant::now();
                assert!(!is_killed(&test, line, "opendir", 50));
                println!("{size} values: `{line}` took {:.2?}", start.elapsed());
            }
            test.shell("rm -r copy restored");
        }
        assert_eq!(work[1], (work[0].0, 4 * work[0].1), "listings, and other calls");
    }
}

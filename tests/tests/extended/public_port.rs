//! Payments while strangers flood a validator's gateway.

mod timing {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;
    use std::time::Duration;

    use mesh30k_api::views::Question;
    use mesh30k_client::wallet::Wallet;
    use mesh30k_ledger::operation::{Operation, Transfer};
    use mesh30k_ledger::types::{AccountId, Uftns};
    use mesh30k_runtime::access::PUBLIC_READS;
    use mesh30k_testnet::links::Links;
    use mesh30k_tests::mesh::TestMesh;
    use mesh30k_tests::public_port::{Answer, Visitor};
    use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, pause};

    /// Each reader sends as much as one prefix may.
    const READERS: u8 = 10;
    /// The quiet and the flooded phases alternate, so that a drift affects both.
    const ROUNDS: usize = 5;
    const PAYMENTS_PER_PHASE: usize = 20;
    /// Time in which a flood from one prefix uses up its burst.
    const WARM_UP: Duration = Duration::from_secs(1);
    const SLOWDOWN_MAX: f64 = 1.2;
    const FLOOD_MAX: Duration = Duration::from_secs(60);

    enum Read {
        Get(String),
        /// What the command line asks. The ledger commits no block while it builds the witness.
        Witness(Question),
    }

    impl Read {
        fn send(&self, visitor: &mut Visitor) -> Answer {
            match self {
                Self::Get(target) => visitor.get(target),
                Self::Witness(question) => {
                    let body = serde_json::to_string(question).unwrap();
                    visitor.send("POST", "/v1/proofs/answers", &body)
                }
            }
        }
    }

    /// From one prefix, most reads are refused. From ten, the gateway works on them.
    #[test]
    #[ignore = "has a bound on speed, for an optimised binary: CARGO_BIN_EXE_mesh30k=FILE make soak"]
    fn ten_times_the_read_limit_hardly_delays_payments() {
        let mesh = TestMesh::start_with_gateways(4, 4, 20, |_| {});
        let ratios = [1, READERS].map(|prefixes| slowdown(&mesh, prefixes));
        assert!(ratios.iter().all(|it| *it <= SLOWDOWN_MAX), "{ratios:.2?}");
    }

    /// These reads are within all limits, so the gateway answers them.
    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn ten_prefixes_at_their_limit_hardly_delay_distant_payments() {
        let mesh = TestMesh::start_with_gateways(4, 4, 20, |layout| {
            layout.emulate_launched(Links::Distant).unwrap();
        });
        let ratio = slowdown(&mesh, READERS);
        assert!(ratio <= SLOWDOWN_MAX, "{ratio:.2}");
    }

    /// Returns how many times as long a payment takes while the readers, from this many address
    /// prefixes, flood the leader's gateway.
    fn slowdown(mesh: &TestMesh, prefixes: u8) -> f64 {
        let leader = mesh.leader();
        let url = mesh.gateway_url(leader);
        let wallet = mesh.wallet("alice", leader);
        let bob = mesh.account("bob");
        let reads = [
            Read::Get(format!("/v1/accounts/{bob}/funds")),
            Read::Get(format!("/v1/accounts/{bob}/history")),
            Read::Get(format!("/v1/proofs/accounts/{bob}")),
            Read::Get("/v1/blocks/latest".to_owned()),
            Read::Get("/v1/validators".to_owned()),
            Read::Get("/v1/carbon/summary".to_owned()),
            Read::Witness(Question::Account(bob)),
            Read::Witness(Question::Validators {}),
        ];

        let mut quiet = Vec::new();
        let mut flooded = Vec::new();
        let mut statuses = Vec::new();
        for _ in 0..ROUNDS {
            quiet.extend(pay(&wallet, bob));
            let is_over = AtomicBool::new(false);
            thread::scope(|scope| {
                let start = |number| {
                    let url = &url;
                    let reads = &reads;
                    let is_over = &is_over;
                    scope.spawn(move || read(url, number % prefixes, reads, is_over))
                };
                let readers = Vec::from_iter((0..READERS).map(start));
                pause(WARM_UP);
                flooded.extend(pay(&wallet, bob));
                is_over.store(true, Ordering::Relaxed);
                statuses.extend(readers.into_iter().flat_map(|it| it.join().unwrap()));
            });
        }

        let count = |wanted| statuses.iter().filter(|it| **it == wanted).count();
        assert_eq!(count(200) + count(429), statuses.len());
        assert!(prefixes > 1 || count(429) > 0);
        let quiet = median(quiet);
        let flooded = median(flooded);
        eprintln!(
            "{prefixes} prefixes: a payment takes {quiet:.1?} alone, and {flooded:.1?} beside \
                 {} answered and {} refused reads",
            count(200),
            count(429)
        );
        flooded.div_duration_f64(quiet)
    }

    /// Returns the time that each payment took to become final.
    fn pay(wallet: &Wallet, to: AccountId) -> [Duration; PAYMENTS_PER_PHASE] {
        [(); PAYMENTS_PER_PHASE].map(|()| {
            let transfer = Transfer {
                to,
                amount: Uftns(1),
                memo: String::new(),
            };
            let began = Stopwatch::start();
            wallet
                .execute(Operation::Transfer(transfer), OUTCOME_TIMEOUT)
                .unwrap();
            began.elapsed()
        })
    }

    /// Reads at the rate of one prefix's limit until `is_over`, and returns the statuses.
    fn read(url: &str, prefix: u8, reads: &[Read], is_over: &AtomicBool) -> Vec<u16> {
        let rate = u32::try_from(PUBLIC_READS.of_prefix.requests_per_s).unwrap();
        let mut visitor = Visitor::from_prefix(url, prefix);
        let began = Stopwatch::start();
        let mut statuses = Vec::new();
        for (sent, read) in (1..).zip(reads.iter().cycle()) {
            if is_over.load(Ordering::Relaxed) || began.elapsed() > FLOOD_MAX {
                break;
            }
            let status = read.send(&mut visitor).status;
            statuses.push(status);
            // The gateway does not read a refused body, so it may close the connection.
            if status == 429 && matches!(read, Read::Witness(_)) {
                visitor = Visitor::from_prefix(url, prefix);
            }
            pause((Duration::from_secs(sent) / rate).saturating_sub(began.elapsed()));
        }
        statuses
    }

    fn median(mut times: Vec<Duration>) -> Duration {
        times.sort_unstable();
        times[times.len() / 2]
    }
}

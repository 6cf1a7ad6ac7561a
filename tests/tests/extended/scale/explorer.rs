//! The explorer's pages do not slow down as the ledger grows.

mod timing {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use mesh30k_api::accounts::HistoryPage;
    use mesh30k_api::routes;
    use mesh30k_api::transactions::BatchBody;
    use mesh30k_api::wait::Wait;
    use mesh30k_client::ApiClient;
    use mesh30k_client::wallet::Wallet;
    use mesh30k_ledger::features::governance::{Choice, ProposalKind};
    use mesh30k_ledger::operation::{
        BatchTransfer, Operation, Propose, Transfer, TransferItem, Vote,
    };
    use mesh30k_ledger::parameters::Parameter;
    use mesh30k_ledger::types::{AccountId, Hash, ProposalId, TxId, Uftns};
    use mesh30k_tests::mesh::TestMesh;
    use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch};

    const ACCOUNTS: u64 = 1_000_000;
    const PAYMENTS: usize = 100_000;
    /// The most transfers in a batch transfer, and the most transactions in a block.
    const BATCH: usize = 1_000;
    /// Enough for two full pages of a list.
    const FIRST_PAYMENTS: usize = 45;
    const SAMPLES: usize = 101;
    const SLOWDOWN_MAX: f64 = 2.0;

    /// A network of one node, on which Alice pays Bob.
    struct Network {
        mesh: TestMesh,
        api: ApiClient,
        alice: Wallet,
        bob: AccountId,
        last_payment: TxId,
    }

    impl Network {
        fn start() -> Self {
            let mesh = TestMesh::start_with_gateways(1, 1, 4, |layout| {
                // Full blocks would raise the fee above the wallet's limit.
                layout.genesis.parameters.extend([
                    (Parameter::BaseFeeMax, 1),
                    (Parameter::VotingMs, 86_400_000),
                ]);
                layout.write().unwrap();
            });
            let alice = mesh.wallet("alice", 1);
            let propose = Operation::Propose(Propose::new("Lighthouse", ProposalKind::Text));
            alice.execute(propose, OUTCOME_TIMEOUT).unwrap();
            let vote = Operation::Vote(Vote {
                proposal: ProposalId(1),
                choice: Choice::Yes,
                reason: String::new(),
            });
            let voted = alice.execute(vote, OUTCOME_TIMEOUT).unwrap();

            let mut network = Self {
                api: ApiClient::new(&mesh.node(1).api_url()),
                bob: mesh.account("bob"),
                last_payment: voted.id,
                alice,
                mesh,
            };
            for _ in 0..FIRST_PAYMENTS {
                network.pay_bob(1);
            }
            network
        }

        /// Executes Alice's operations, and returns the id of the last one.
        fn execute(&self, operations: impl Iterator<Item = Operation>) -> TxId {
            let nonces = self.alice.row().unwrap().next_nonce..;
            let signed: Vec<_> = nonces
                .zip(operations)
                .map(|(nonce, op)| self.alice.sign(nonce, op).unwrap())
                .collect();
            let body = BatchBody {
                hex: signed.iter().map(|it| hex::encode(it.to_bytes())).collect(),
            };

            let wait = Wait { wait_ms: 30_000 };
            let request = routes::SUBMIT_TRANSACTIONS.query(&wait).with(&body);
            let answer = self.api.call_without_timeout(request).unwrap();
            assert_eq!(answer.refused.first().map(|row| &row.detail), None);

            let last = signed.last().unwrap().id();
            let row = self.alice.wait_final(last, OUTCOME_TIMEOUT).unwrap();
            assert_eq!(row.succeeded, Some(true), "{row:?}");
            last
        }

        fn pay_bob(&mut self, payments: usize) {
            let payment = Operation::Transfer(Transfer {
                to: self.bob,
                amount: Uftns(1),
                memo: String::new(),
            });
            self.last_payment = self.execute(std::iter::repeat_n(payment, payments));
        }

        fn create_accounts(&self) {
            let numbers: Vec<u64> = (0..ACCOUNTS).collect();
            for of_block in numbers.chunks(10 * BATCH) {
                self.execute(of_block.chunks(BATCH).map(|of_batch| {
                    let transfers = of_batch.iter().map(|number| TransferItem {
                        to: account(*number),
                        amount: Uftns(1),
                    });
                    Operation::BatchTransfer(BatchTransfer {
                        transfers: transfers.collect(),
                    })
                }));
            }
        }

        /// Returns the requests of each page. Every page also asks for the chain.
        fn pages(&self) -> BTreeMap<&'static str, Vec<String>> {
            let account = format!("accounts/{}", self.bob);
            let history = format!("{account}/history");
            let first: HistoryPage = self.api.get(&format!("/v1/{history}")).unwrap();
            let later = format!("{history}?cursor={}", first.next.unwrap());
            let funds = format!("{account}/funds");
            let own_node = format!("nodes?account={}", self.bob);
            let payment = self.last_payment;
            let transaction = format!("transactions/{payment}");
            let content = format!("{transaction}/content");
            // On the large ledger, this block is full.
            let height = self.api.transaction(&payment).unwrap().height.unwrap();
            let block = format!("blocks/{height}?limit=25");
            let by_address = format!("search?text={}", self.bob);
            let by_id = format!("search?text={payment}");
            let validators = "nodes?validators=true";

            let pages: [(_, &[&str]); _] = [
                ("front", &["blocks", validators, "proposals?unsettled=true"]),
                ("blocks", &["blocks", validators]),
                ("block", &[&block]),
                ("account", &[&account, &funds, &history, &own_node]),
                ("older history", &[&account, &later, &own_node]),
                ("transaction", &[&transaction, &content]),
                ("proposals", &["proposals"]),
                ("proposal", &["proposals/1", "proposals/1/votes"]),
                ("nodes", &["nodes"]),
                ("validator", &["nodes/1", "validators"]),
                ("search", &[&by_address, &by_id, "search?text=harbour"]),
                ("carbon", &["carbon/summary", "carbon/intensity"]),
            ];
            let with_chain = pages.iter().map(|(page, paths)| {
                let all = ["chain"].iter().chain(*paths);
                (*page, all.map(|path| format!("/v1/{path}")).collect())
            });
            with_chain.collect()
        }

        fn load(&self, paths: &[String]) -> Duration {
            let watch = Stopwatch::start();
            for path in paths {
                self.api.text(path).unwrap();
            }
            watch.elapsed()
        }
    }

    fn account(number: u64) -> AccountId {
        let hash = Hash::of(&number.to_be_bytes());
        AccountId(*hash.as_bytes().first_chunk().unwrap())
    }

    fn median(mut times: Vec<Duration>) -> Duration {
        times.sort_unstable();
        times[times.len() / 2]
    }

    #[test]
    #[ignore = "creates a million accounts, and compares times: make soak"]
    fn pages_of_a_large_ledger_take_at_most_twice_as_long() {
        let mut large = Network::start();
        let watch = Stopwatch::start();
        large.create_accounts();
        println!("{ACCOUNTS} accounts exist after {:.0?}", watch.elapsed());
        for _ in 0..PAYMENTS / BATCH {
            large.pay_bob(BATCH);
        }
        println!(
            "{PAYMENTS} payments are final after {:.0?}, at block {}",
            watch.elapsed(),
            large.mesh.height(1)
        );
        let new = Network::start();

        let mut too_slow = Vec::new();
        for ((page, new_paths), large_paths) in new.pages().iter().zip(large.pages().values()) {
            // Alternate, so that other load on the machine delays both networks alike.
            let (on_new, on_large): (Vec<_>, Vec<_>) = (0..SAMPLES)
                .map(|_| (new.load(new_paths), large.load(large_paths)))
                .unzip();
            let first = on_large[0];
            let on_new = median(on_new);
            let on_large = median(on_large);

            let ratio = on_large.div_duration_f64(on_new);
            println!(
                "{page:<14} new {on_new:>8.2?}  large {on_large:>8.2?}  {ratio:.2} times  \
                 (first load {first:.2?})"
            );
            // The first load of this page sums the blocks that the node has not summed by itself.
            let is_first_slow = *page == "carbon" && first > on_new.mul_f64(SLOWDOWN_MAX);
            if ratio > SLOWDOWN_MAX || is_first_slow {
                too_slow.push(*page);
            }
        }

        assert!(too_slow.is_empty(), "{too_slow:?}");
    }
}

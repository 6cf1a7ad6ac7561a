//! Sends equal environment variables once for each batch of orders.
//!
//! Every part of a task has the same variables, and the list of a user's Python packages alone takes
//! several kilobytes. Repeated in each order, they would limit how many parts a distant host gets in
//! one round trip.

use std::collections::BTreeMap;

use mesh30k_tasks_core::run::{Commands, VARIABLE_BYTES_MAX};
use mesh30k_types::failure::Failure;

use super::RunOrder;

/// Removes the variables of each order that has the same ones as the order before it.
pub fn share(batch: &mut Commands<RunOrder>) {
    let mut previous = BTreeMap::new();
    for order in orders(batch) {
        let Some(variables) = order.work.variables_mut() else {
            continue;
        };
        order.shares_variables = *variables == previous;
        if order.shares_variables {
            variables.clear();
        } else {
            previous.clone_from(variables);
        }
    }
}

/// Undoes [`share`].
///
/// # Errors
/// Fails if the copies would exceed [`VARIABLE_BYTES_MAX`].
pub fn restore(batch: &mut Commands<RunOrder>) -> Result<(), Failure> {
    let mut previous = BTreeMap::new();
    let mut copied_bytes = 0_usize;
    for order in orders(batch) {
        let Some(variables) = order.work.variables_mut() else {
            continue;
        };
        if !std::mem::take(&mut order.shares_variables) {
            previous.clone_from(variables);
            continue;
        }

        variables.clone_from(&previous);
        copied_bytes = copied_bytes.saturating_add(order.work.variable_bytes());
        if copied_bytes > VARIABLE_BYTES_MAX {
            return Err(Failure::declined(format!(
                "the batch repeats at least {copied_bytes} bytes of variables, but the limit is \
                 {VARIABLE_BYTES_MAX}"
            )));
        }
    }
    Ok(())
}

fn orders(batch: &mut Commands<RunOrder>) -> impl Iterator<Item = &mut RunOrder> {
    let commands = batch.commands.iter_mut();
    commands.filter_map(|(_, command)| command.order_mut())
}

#[cfg(test)]
mod tests {
    use mesh30k_agents_core::CallChain;
    use mesh30k_ledger::codec::encode;
    use mesh30k_ledger::types::{Hash, Purpose};
    use mesh30k_tasks_core::order::{RunId, Work};
    use mesh30k_tasks_core::run::{Command, Session};
    use mesh30k_types::blob::BlobRef;
    use mesh30k_types::caller::CallerKind;
    use mesh30k_types::connectivity::Connectivity;
    use mesh30k_types::native::{NativeJob, Outputs, ResourceRequest};

    use super::*;

    /// Returns a batch with one order for each value of a variable. An empty value sets none.
    fn batch(values: &[&str]) -> Commands<RunOrder> {
        let commands = (0..).zip(values).map(|(part, value)| {
            let env = (!value.is_empty()).then(|| ("NAME".to_owned(), (*value).to_owned()));
            let job = NativeJob {
                args: vec!["true".to_owned()],
                env: env.into_iter().collect(),
                stdin: BlobRef::of(b""),
                mounts: Vec::new(),
                working_dir: None,
                start_dir: None,
                data: Vec::new(),
                caches: Vec::new(),
                outputs: Outputs::OutDir,
                checkpoint: None,
                environment: None,
                resources: ResourceRequest::default(),
                needs_network: false,
                needs_confinement: false,
                connectivity: Connectivity::default(),
            };
            let order = RunOrder {
                work: Work::Native(job),
                resume: None,
                agent: None,
                payment: None,
                ticket: None,
                inputs: Vec::new(),
                edits: Vec::new(),
                chain: CallChain {
                    remaining_ms: None,
                    callers: Vec::new(),
                    at_most_once: false,
                    must_not_queue: false,
                    caller: CallerKind::Token,
                },
                purpose: Purpose::default(),
                token: None,
                reservation: None,
                is_held: false,
                may_restart: false,
                streams_stdin: false,
                shares_variables: false,
            };
            let id = RunId {
                task: Hash::ZERO,
                part,
                attempt: 0,
                work: Hash::ZERO,
            };
            (id, Command::Order(order))
        });
        Commands {
            session: Session(1),
            sequence: 1,
            commands: commands.collect(),
        }
    }

    #[test]
    fn every_order_gets_its_own_variables_back() {
        // All sequences of four of these values.
        for number in 0..81 {
            let values = [1, 3, 9, 27].map(|place| ["", "a", "b"][number / place % 3]);
            let mut sent = batch(&values);
            share(&mut sent);
            restore(&mut sent).unwrap();
            assert_eq!(sent, batch(&values));
        }
    }

    #[test]
    fn equal_variables_travel_once_and_their_copies_are_limited() {
        let large = "x".repeat(100_000);
        for (count, is_accepted) in [(7, true), (9, false)] {
            let mut sent = batch(&vec![large.as_str(); count]);
            share(&mut sent);
            assert!(encode(&sent).len() < 2 * large.len());
            assert_eq!(restore(&mut sent).is_ok(), is_accepted);
        }
    }
}

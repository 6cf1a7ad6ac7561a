//! Replaces the optional token of a conversation or a model call by today's [`Caller`].

use mesh30k_home::store::{Batch, Store, StoreError, Table};
use mesh30k_ledger::types::Hash;
use mesh30k_types::caller::Caller;
use serde_json::{Map, Value, json};

pub(super) fn convert_conversations(store: &Store) -> Result<(), StoreError> {
    for row in store.scan(Table::Conversations, &[]) {
        let (key, json) = row?;
        // Only the first record of a log names its creator.
        if !key.ends_with(&0_u64.to_be_bytes()) {
            continue;
        }

        let mut created = serde_json::from_slice(&json).map_err(StoreError::Undecodable)?;
        replace_token(&mut created, "creator")?;
        let mut batch = Batch::default();
        batch.put_json(Table::Conversations, &key, &created)?;
        store.write(batch)?;
    }
    Ok(())
}

pub(super) fn convert_model_calls(store: &Store) -> Result<(), StoreError> {
    for row in store.scan(Table::ModelCalls, &[]) {
        let (key, json) = row?;
        let (number, mut call): (u64, _) =
            serde_json::from_slice(&json).map_err(StoreError::Undecodable)?;
        replace_token(&mut call, "caller")?;

        let mut batch = Batch::default();
        batch.put_json(Table::ModelCalls, &key, &(number, call))?;
        store.write(batch)?;
    }
    Ok(())
}

fn replace_token(record: &mut Map<String, Value>, field: &str) -> Result<(), StoreError> {
    let Some(token) = record.remove("token") else {
        return Ok(());
    };
    let token: Option<Hash> = serde_json::from_value(token).map_err(StoreError::Undecodable)?;
    let caller = token.map_or(Caller::Owner, Caller::Token);
    record.insert(field.to_owned(), json!(caller));
    Ok(())
}

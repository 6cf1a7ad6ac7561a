use futures::FutureExt as _;
use mesh30k_ledger::types::Hash;

use super::*;
use crate::conversation::quota::TOKEN_BYTES_MAX;

fn open() -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    (dir, store)
}

async fn start(
    store: &ConversationStore,
    caller: Caller,
    name: &str,
) -> Result<Locked, ConversationError> {
    store
        .lock(
            caller,
            name.parse().unwrap(),
            Some(vec![Partner::Model { name: "m".into() }]),
        )
        .await
}

#[tokio::test]
async fn tokens_have_their_own_names_and_limits() {
    let (_dir, disk) = open();
    let store = ConversationStore::new(disk.clone());
    let ana = Caller::Token(Hash::of(b"a"));
    let bob = Caller::Token(Hash::of(b"b"));
    for number in 0..CONVERSATIONS_PER_TOKEN_MAX {
        start(&store, ana, &number.to_string()).await.unwrap();
    }
    assert!(matches!(
        start(&store, ana, "more").await,
        Err(ConversationError::Limit(_))
    ));
    empty_transcript(&disk, "damaged".parse().unwrap())
        .append(&["not an entry"])
        .unwrap();

    let store = ConversationStore::new(disk);
    let row = store.list(ana).await.unwrap().remove(0);
    assert!(store.list(bob).await.unwrap().is_empty());
    assert!(store.row(bob, row.name).await.is_err() && store.row(bob, row.id).await.is_err());
    store.delete(Caller::Owner, row.id).await.unwrap();
    start(&store, ana, "more").await.unwrap();
}

#[tokio::test]
async fn tokens_leave_room_for_the_owner() {
    let (_dir, disk) = open();
    let store = ConversationStore::new(disk);
    for number in 0..SHARED_CONVERSATIONS_MAX {
        start(&store, Caller::Token(Hash([number as u8; 32])), "a")
            .await
            .unwrap();
    }
    assert!(matches!(
        start(&store, Caller::Token(Hash::ZERO), "b").await,
        Err(ConversationError::Limit(_))
    ));
    start(&store, Caller::Owner, "b").await.unwrap();
}

#[tokio::test]
async fn damaged_transcript_is_reported_and_kept_until_it_is_deleted() {
    let (_dir, disk) = open();
    let store = ConversationStore::new(disk.clone());
    start(&store, Caller::Owner, "intact").await.unwrap();
    start(&store, Caller::Owner, "harmed").await.unwrap();
    let transcript = empty_transcript(&disk, id_of(Caller::Owner, "harmed".parse().unwrap()));
    transcript.clone().replace(&["not an entry"]).unwrap();

    let store = ConversationStore::new(disk);
    assert!(matches!(
        start(&store, Caller::Owner, "harmed").await,
        Err(ConversationError::Transcript(_))
    ));
    let rows = store.list(Caller::Owner).await.unwrap();
    assert_eq!(
        rows.iter()
            .map(|row| row.damage.is_some())
            .collect::<Vec<_>>(),
        [false, true]
    );
    assert_eq!(
        transcript.read().remaining_records::<String>().unwrap(),
        ["not an entry"]
    );
    store
        .delete(Caller::Owner, "harmed".parse().unwrap())
        .await
        .unwrap();
    start(&store, Caller::Owner, "harmed").await.unwrap();
}

#[tokio::test]
async fn damaged_conversation_is_listed_by_name_for_its_own_token() {
    let (_dir, disk) = open();
    let ana = Caller::Token(Hash::of(b"a"));
    let locked = start(&ConversationStore::new(disk.clone()), ana, "harmed")
        .await
        .unwrap();
    let row = locked.state().row();
    locked
        .slot
        .transcript
        .lock()
        .as_mut()
        .unwrap()
        .append(&["not an entry"])
        .unwrap();

    let store = ConversationStore::new(disk);
    let listed = store.list(ana).await.unwrap().remove(0);
    assert!(
        listed.name == row.name && listed.damage.is_some(),
        "{listed:?}"
    );
    assert_eq!(store.list(Caller::Token(Hash::of(b"b"))).await.unwrap(), []);
}

#[tokio::test]
async fn waiting_for_a_turn_is_bounded() {
    let (_dir, disk) = open();
    let store = ConversationStore::new(disk);
    let running = start(&store, Caller::Owner, "a").await.unwrap();
    let requests = (0..=WAITING_MAX).map(|_| {
        start(&store, Caller::Owner, "a")
            .map(|locked| locked.map(drop))
            .boxed()
    });
    let (first, _, waiting) = futures::future::select_all(requests).await;
    assert!(matches!(first, Err(ConversationError::Busy(_))));
    drop(running);
    futures::future::try_join_all(waiting).await.unwrap();
}

#[tokio::test]
async fn deleted_conversation_is_gone_after_a_restart() {
    let (_dir, disk) = open();
    let store = ConversationStore::new(disk.clone());
    let name = start(&store, Caller::Owner, "a")
        .await
        .unwrap()
        .state()
        .name;
    store.delete(Caller::Owner, name).await.unwrap();
    assert_eq!(
        ConversationStore::new(disk)
            .list(Caller::Owner)
            .await
            .unwrap(),
        []
    );
}

#[tokio::test]
async fn transcript_is_returned_unparsed_unless_it_has_lost_entries() {
    let (_dir, disk) = open();
    let store = ConversationStore::new(disk.clone());
    let locked = start(&store, Caller::Owner, "a").await.unwrap();
    let name = locked.state().name;
    locked.record(Change::Delivered).await.unwrap();
    let entries = store.transcript(Caller::Owner, name).await.unwrap();
    assert_eq!(
        serde_json::from_str::<TranscriptEntry>(entries[1].get())
            .unwrap()
            .change,
        Change::Delivered
    );
    empty_transcript(&disk, id_of(Caller::Owner, name))
        .replace(&entries[..1])
        .unwrap();
    assert!(matches!(
        store.transcript(Caller::Owner, name).await,
        Err(ConversationError::Transcript(_))
    ));
}

#[tokio::test]
async fn transcripts_of_a_token_share_a_quota() {
    let (_dir, disk) = open();
    let ana = Caller::Token(Hash::of(b"a"));
    let instruct = |bytes: u64| {
        vec![Change::Instructed {
            text: "x".repeat(bytes as usize),
        }]
    };
    let store = ConversationStore::new(disk.clone());
    start(&store, ana, "a")
        .await
        .unwrap()
        .accept(instruct(20_000))
        .await
        .unwrap();

    let store = ConversationStore::new(disk);
    let second = start(&store, ana, "b").await.unwrap();
    second.slot.quota.set(
        ana.payer(),
        "large".parse().unwrap(),
        TOKEN_BYTES_MAX - 30_000,
    );
    assert!(matches!(
        second.accept(instruct(20_000)).await,
        Err(ConversationError::Limit(_))
    ));
    second.record(Change::Delivered).await.unwrap();
    store.delete(ana, "a".parse().unwrap()).await.unwrap();
    second.accept(instruct(20_000)).await.unwrap();
}

#[tokio::test]
async fn lists_and_rows_wait_for_a_read_permit() {
    let (_dir, disk) = open();
    let store = ConversationStore::new(disk);
    let name = start(&store, Caller::Owner, "a")
        .await
        .unwrap()
        .state()
        .name;
    let limits = gate::Gate::default();
    let (finish, finished) = tokio::sync::watch::channel(());
    for _ in 0..gate::CALLER_PERMITS {
        let mut finished = finished.clone();
        let work = move || tokio::runtime::Handle::current().block_on(finished.changed());
        assert!(
            limits
                .scope(None, gate::spawn_blocking("test", work))
                .now_or_never()
                .is_none()
        );
    }
    let patience = std::time::Duration::from_millis(50);
    assert!(
        tokio::time::timeout(patience, limits.scope(None, store.list(Caller::Owner)))
            .await
            .is_err()
    );
    assert!(
        tokio::time::timeout(patience, limits.scope(None, store.row(Caller::Owner, name)))
            .await
            .is_err()
    );
    drop(finish);
    assert_eq!(
        limits.scope(None, store.list(Caller::Owner)).await.unwrap(),
        [store.row(Caller::Owner, name).await.unwrap()]
    );
}

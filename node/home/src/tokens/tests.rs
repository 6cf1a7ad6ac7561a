use super::*;

struct Disk {
    store: Store,
    dir: tempfile::TempDir,
}

impl Disk {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            store: Store::open(dir.path()).unwrap(),
            dir,
        }
    }

    fn open(&self) -> Tokens {
        Tokens::open(
            self.dir.path(),
            self.store.clone(),
            ([127, 0, 0, 1], 7400).into(),
        )
        .unwrap()
    }
}

#[test]
fn logins_survive_restart_until_they_expire_or_are_revoked_or_replaced() {
    let disk = Disk::new();
    let now = TimeMs(1);
    let open = || disk.open();
    let logins: Vec<LoginAnswer> = (0..=LOGINS_MAX)
        .map(|_| open().log_in(now).unwrap())
        .collect();
    let valid = |at| [0, 1, 2].map(|number| open().is_login(&logins[number].token, at));
    assert_eq!(
        (valid(now), valid(logins[1].expires)),
        ([false, true, true], [false; 3])
    );
    open().log_out(Some(&logins[1].token)).unwrap();
    assert_eq!(valid(now), [false, false, true]);
    open().log_out(None).unwrap();
    assert_eq!(valid(now), [false; 3]);
    let postdated = open().log_in(now.plus_ms(52 * LOGIN_MS)).unwrap();
    assert!(!open().is_login(&postdated.token, now));
}

#[test]
fn refund_that_is_repeated_after_a_restart_counts_once() {
    let disk = Disk::new();
    let open = || disk.open();
    let name = "poet".parse().unwrap();
    let id = Tokens::of_agent(name);
    open().set_agent_limit(name, Uftns(10)).unwrap();
    for spent in [2, 4] {
        open()
            .charge_task(id, Hash::ZERO, Uftns(5), Batch::default())
            .unwrap();
        for _ in 0..2 {
            open().settle_task(id, Hash::ZERO, Uftns(2)).unwrap();
            assert_eq!(open().row(id).unwrap().spent_uftns, Uftns(spent));
        }
    }
}

#[test]
fn task_is_stored_if_and_only_if_it_is_charged() {
    let disk = Disk::new();
    let name = "poet".parse().unwrap();
    let id = Tokens::of_agent(name);
    disk.open().set_agent_limit(name, Uftns(10)).unwrap();
    for (task, is_affordable) in [(Hash::of(b"first"), true), (Hash::of(b"second"), false)] {
        let mut batch = Batch::default();
        batch.put(Table::Tasks, &task.0, b"task");
        assert_eq!(
            disk.open().charge_task(id, task, Uftns(6), batch).is_ok(),
            is_affordable
        );
        assert_eq!(
            disk.store.get(Table::Tasks, &task.0).unwrap().is_some(),
            is_affordable
        );
    }
    assert_eq!(disk.open().row(id).unwrap().spent_uftns, Uftns(6));
}

#[test]
fn revoked_limit_leaves_no_spending_behind() {
    let disk = Disk::new();
    let name = "poet".parse().unwrap();
    let id = Tokens::of_agent(name);
    let tokens = disk.open();
    for _ in 0..2 {
        tokens.set_agent_limit(name, Uftns(10)).unwrap();
        assert_eq!(disk.open().row(id).unwrap().spent_uftns, Uftns::ZERO);
        tokens.charge(id, Uftns(9)).unwrap();
        tokens.revoke(name).unwrap();
    }
    assert!(disk.open().row(id).is_none());
    assert_eq!(disk.store.scan(Table::Spending, &[]).count(), 0);
}

#[test]
fn attaching_again_does_not_renew_an_agent_limit() {
    let disk = Disk::new();
    let name = "poet".parse().unwrap();
    let tokens = disk.open();
    let id = Tokens::of_agent(name);
    assert!(tokens.charge(id, Uftns(0)).is_ok() && tokens.charge(id, Uftns(1)).is_err());
    tokens.set_agent_limit(name, Uftns(10)).unwrap();
    tokens.charge(id, Uftns(9)).unwrap();
    for limit in [10, 0, 12] {
        tokens.set_agent_limit(name, Uftns(limit)).unwrap();
    }
    assert!(matches!(
        tokens.charge(id, Uftns(4)),
        Err(TokenError::Limit { left: Uftns(3), .. })
    ));
}

#[test]
fn limit_survives_restart_and_secret_is_not_stored() {
    let disk = Disk::new();
    let name = "editor".parse().unwrap();
    let tokens = disk.open();
    let model_calls = CallSettings {
        purpose: "education".parse().ok(),
        prefer: None,
    };
    let token = tokens
        .create(TokenRequest {
            name,
            limit_uftns: Uftns(10),
            jobs: None,
            model_calls,
        })
        .unwrap();
    let id = tokens.spender(&token).unwrap();
    tokens.charge(id, Uftns(9)).unwrap();
    tokens.refund(id, Uftns(2)).unwrap();
    assert!(
        !std::fs::read_to_string(disk.dir.path().join(FILE))
            .unwrap()
            .contains(&token)
    );
    let tokens = disk.open();
    assert!(matches!(
        tokens.charge(id, Uftns(4)),
        Err(TokenError::Limit { left: Uftns(3), .. })
    ));
    assert_eq!(tokens.row(id).unwrap().model_calls, model_calls);
    assert!(!tokens.is_owner(&token) && !tokens.is_owner(""));

    let rotated = tokens.rotate(name).unwrap();
    let tokens = disk.open();
    assert_eq!(
        [&token, &rotated].map(|secret| tokens.spender(secret)),
        [None, Some(id)]
    );
    assert_eq!(tokens.row(id).unwrap().spent_uftns, Uftns(7));
    assert_eq!(stored_grants(disk.dir.path()).unwrap()[&id].name, name);

    tokens.revoke(name).unwrap();
    assert_eq!(tokens.spender(&rotated), None);
}

#[test]
fn later_token_with_a_name_has_other_caches() {
    let disk = Disk::new();
    let request = TokenRequest {
        name: "bob".parse().unwrap(),
        limit_uftns: Uftns::ZERO,
        jobs: None,
        model_calls: CallSettings::default(),
    };
    let cache = DirName::try_from("c".repeat(64)).unwrap();

    let first = id_of(&disk.open().create(request).unwrap());
    let earlier = disk.open().cache_name(first, &cache);
    assert!(DirName::try_from(earlier.to_string()).is_ok());
    disk.open().rotate(request.name).unwrap();
    assert_eq!(disk.open().cache_name(first, &cache), earlier);

    disk.open().revoke(request.name).unwrap();
    let second = id_of(&disk.open().create(request).unwrap());
    let later = disk.open().cache_name(second, &cache);
    assert!(later != earlier && later != cache);
}

#[test]
fn change_excludes_other_changes_but_not_lookups() {
    let disk = Disk::new();
    let tokens = disk.open();
    let changed = tokens.change(|_| {
        assert!(tokens.spenders.try_lock().is_some());
        assert!(tokens.changing.try_lock().is_none());
        Ok(())
    });
    changed.unwrap();
}

#[test]
fn token_names_the_user_of_its_node() {
    let token = fresh().unwrap();
    assert!(contains_token(&token));
    assert_eq!(mesh30k_api::tokens::issuer_uid(&token), Some(own_uid()));
}

#[test]
fn deleting_the_owner_token_replaces_it() {
    let disk = Disk::new();
    drop(disk.open());
    let path = disk.dir.path().join(OWNER_TOKEN_FILE);
    let old: Option<OwnerToken> = private_file::load(&path).unwrap();
    let old = old.unwrap().token;
    assert!(disk.open().is_owner(&old));

    std::fs::remove_file(path).unwrap();
    assert!(!disk.open().is_owner(&old));
}

#[test]
fn token_is_used_up_after_its_store_has_lost_writes_until_it_is_renewed() {
    let mut disk = Disk::new();
    let name = "poet".parse().unwrap();
    let id = Tokens::of_agent(name);
    disk.open().set_agent_limit(name, Uftns(10)).unwrap();
    disk.open()
        .charge_task(id, Hash::ZERO, Uftns(4), Batch::default())
        .unwrap();

    let backup = tempfile::tempdir().unwrap();
    disk.store.back_up_to(backup.path()).unwrap();
    disk.store = Store::open(backup.path()).unwrap();
    disk.open().settle_task(id, Hash::ZERO, Uftns(1)).unwrap();
    let refusal = disk.open().charge(id, Uftns(1)).unwrap_err().to_string();
    assert!(refusal.contains("node token renew poet"), "{refusal}");

    assert_eq!(disk.open().renew(name).unwrap().spent_uftns, Uftns::ZERO);
    disk.open()
        .charge_task(id, Hash::ZERO, Uftns(6), Batch::default())
        .unwrap();
    assert_eq!(disk.open().renew(name).unwrap().spent_uftns, Uftns(6));
}

#[test]
fn token_without_an_epoch_keeps_its_spending_unless_it_is_restored() {
    let disk = Disk::new();
    let name = "poet".parse().unwrap();
    let id = Tokens::of_agent(name);
    disk.open().set_agent_limit(name, Uftns(10)).unwrap();
    disk.open().charge(id, Uftns(4)).unwrap();
    let forget_epoch = || {
        let file = disk.dir.path().join(FILE);
        let mut spenders: Spenders = private_file::load(&file).unwrap();
        spenders.get_mut(&id).unwrap().epoch = None;
        private_file::save(&file, &spenders).unwrap();
    };

    forget_epoch();
    assert_eq!(disk.open().row(id).unwrap().spent_uftns, Uftns(4));

    forget_epoch();
    assert_eq!(use_up_stored(disk.dir.path(), &disk.store).unwrap(), [name]);
    assert_eq!(disk.open().row(id).unwrap().spent_uftns, Uftns(10));
}

//! A connection opens only with a valid credential, and closes when the credential lapses.

use super::*;
use wire::message::{AuthIdentity, AuthWho, CacheWatch};

#[test]
fn a_hello_with_an_invalid_credential_gets_the_reason_and_nothing_else() {
    let mut site = Site::new();
    let named =
        |name: &str, expires_unix_ms| Credential::Named { name: name.into(), expires_unix_ms };
    for (client, credential, code) in [
        (10, token(9), Code::CredentialRevoked),
        (11, named("nobody", u64::MAX), Code::CredentialRevoked),
        (12, named("a", UNIX_MS), Code::CredentialExpired),
        // An unknown principal id from a gateway gets a retryable error, because the gateway may
        // have a newer policy than this engine.
        (13, Credential::Delegated(PrincipalId(99)), Code::Unavailable),
    ] {
        assert_eq!(site.connect(client, &credential).code, Some(code));
        assert_eq!(site.take_closes(), [conn(client)]);
        site.send_in(client, ANONYMOUS, put(b"a/key"));
        assert_eq!(site.node.codes(), []);
        site.input(Input::Closed { conn: conn(client) });
    }
    assert_eq!((site.status().credentials_refused, site.status().authenticated), (3, 3));
    assert_eq!(site.machine().status().cache_entries, 0);
}

#[test]
fn a_revoked_connection_renews_nothing_and_its_lock_lasts_until_the_session_expires() {
    let mut site = Site::new();
    site.ask(A, acquire(b"a/lock", 0)).token();
    let told = site.change(|policy| policy.named_mut("a").unwrap().tokens.clear());
    assert_eq!((told, site.take_closes()), (vec![Some(Code::CredentialRevoked)], vec![conn(A)]));
    for second in 1..=13 {
        site.send(A, Heartbeat { session: [A; 16] });
        site.node.pass(Duration::from_secs(1));
        assert_eq!(site.machine().status().lock_grants, u64::from(second < 13), "{second} s");
    }
    assert_eq!(site.node.codes(), []);
}

#[test]
fn a_rotated_token_keeps_its_sessions_and_a_new_principal_of_the_same_name_does_not() {
    let mut site = Site::new();
    let fence = site.ask(A, acquire(b"a/lock", 0)).token();
    site.change(|policy| policy.named_mut("a").unwrap().tokens[0].hash = TokenHash([10; 32]));
    site.connect(10, &token(10));
    site.send_in(10, A, release(b"a/lock", fence));
    assert_eq!(site.node.codes(), [None]);

    let old = site.policy().principals.remove(0);
    let told = site.change(|policy| {
        policy.principals.remove(0);
        let new = policy.add_principal("a").unwrap();
        (new.roles, new.tokens) = (old.roles, old.tokens);
    });
    assert_eq!(told, [Some(Code::CredentialRevoked)]);
    site.connect(11, &token(10));
    site.send_in(11, A, put(b"a/key"));
    assert_eq!(site.node.codes(), [DENIED]);
}

#[test]
fn a_connection_ends_when_its_credential_expires() {
    let mut site = Site::new();
    site.change(|policy| policy.named_mut("a").unwrap().tokens[0].expires_unix_ms = UNIX_MS + 1000);
    site.connect(10, &Credential::Named { name: "b".into(), expires_unix_ms: UNIX_MS + 2000 });
    for (after_ms, ended) in [(999, None), (1000, Some(A)), (1999, None), (2000, Some(10))] {
        site.calendar(UNIX_MS + after_ms);
        assert_eq!(site.node.codes(), Vec::from_iter(ended.map(|_| Some(Code::CredentialExpired))));
        assert_eq!(site.take_closes(), Vec::from_iter(ended.map(conn)));
    }
}

#[test]
fn new_rights_apply_at_once_and_lost_ones_end_the_connection_with_its_watches() {
    let mut site = Site::new();
    site.change(|policy| policy.named_mut("a").unwrap().roles.push("b".into()));
    let cursor = site.ask(A, put(b"b/key")).token() + 1;
    site.send(A, CacheWatch { cursor, wait_ms: 5000, prefix: b"b/" });
    assert_eq!((site.node.codes(), site.take_closes()), (vec![], vec![]));
    let told = site.change(|policy| policy.named_mut("a").unwrap().roles.truncate(1));
    assert_eq!((told, site.take_closes()), (vec![], vec![conn(A)]));
    site.ask(B, put(b"b/key")).token();
    site.connect(10, &token(A));
    site.send_in(10, A, put(b"b/key"));
    site.send_in(10, A, put(b"a/key"));
    assert_eq!(site.node.codes(), [DENIED, None]);
}

#[test]
fn the_initial_token_can_be_revoked_and_works_below_the_level_of_policies() {
    let mut site = Site::new();
    let told = site.change(|policy| policy.revoked_initial.push(TokenHash([ADMIN; 32])));
    assert_eq!(told, [Some(Code::CredentialRevoked)]);

    let mut old = Site::with_admin(EngineConfig { level_max: Level::GATEWAYS, ..config() });
    old.ask(ADMIN, SessionOpen { session: [ADMIN; 16], ttl_ms: 10_000 }).token();
    old.ask(ADMIN, put(b"key")).token();
    let write = AuthWrite { policy: &Policy::default().to_bytes() };
    assert_eq!(old.ask(ADMIN, write).code, Some(Code::LevelTooLow));
}

#[test]
fn the_permission_to_run_scripts_and_lists_need_level_18() {
    let mut policy = Policy::default();
    policy.set_role("scripts", vec![Permission::new(Verb::ScriptRun, "")]);
    let (write, read) = (
        AuthWrite { policy: &policy.to_bytes() },
        wire::message::CacheFetch { key: b"k", more: b"" },
    );
    let mut old = Site::with_admin(EngineConfig { level_max: Level::SCALING, ..config() });
    let refused = old.ask(ADMIN, write);
    assert!(refused.text().contains("script:run needs feature level 18"), "{}", refused.text());
    assert_eq!((old.policy().version, old.ask(ADMIN, read).code), (0, Some(Code::LevelTooLow)));
    let mut new = Site::with_admin(config());
    assert_eq!((new.ask(ADMIN, write).token(), new.ask(ADMIN, read).code), (1, None));
}

#[test]
fn a_principal_learns_its_own_roles_and_no_token() {
    let mut site = Site::new();
    let answer = site.ask(A, AuthWho { reserved: 0 });
    let who = AuthIdentity::decode(&answer.body).unwrap();
    assert_eq!((who.principal, who.name, who.expires_unix_ms), (2, &b"a"[..], 0));
    let policy = Policy::decode(who.policy).unwrap();
    assert_eq!((policy.roles.len(), policy.principals.len()), (1, 1));
    assert_eq!(policy.principals[0].tokens, []);
}

#[test]
fn an_unknown_subject_is_named_and_not_called_revoked() {
    let stranger = Credential::Named { name: "stranger".into(), expires_unix_ms: u64::MAX };
    let refusal = Site::new().connect(10, &stranger);
    assert!(
        refusal.text().contains("no principal \"stranger\"") && !refusal.text().contains("revoked")
    );
}

use super::*;
use crate::cache::ops::{Keyed, Op};
use crate::message::*;
use crate::{Call, Code, Kind, batch};

const TOKEN: TokenHash = TokenHash([7; 32]);
const CALL: Call = Call::NONE;

fn policy(permissions: &[&str]) -> Policy {
    let mut policy = Policy::default();
    policy.set_role("app", permissions.iter().map(|it| it.parse().unwrap()).collect());
    let principal = policy.add_principal("billing").unwrap();
    principal.roles.push("app".into());
    principal.tokens.push(Token { hash: TOKEN, expires_unix_ms: 1_000 });
    principal.quota = Quota { connections: 1, locks: 2, bytes_per_second: 3, ..Quota::default() };
    policy.validate().unwrap();
    policy
}

fn rights(permissions: &[&str]) -> Rights {
    policy(permissions).rights(PrincipalId(2))
}

fn body<'a>(request: impl Into<Request<'a>>) -> Vec<u8> {
    let mut body = Vec::new();
    request.into().encode(&mut body);
    body
}

fn touch(key: &[u8]) -> Vec<u8> {
    body(CacheTouch { call: CALL, ttl_ms: 1, key })
}

fn guarded<'a>(name: &'a [u8], kind: Kind, request: &'a [u8]) -> Request<'a> {
    LockGuarded { call: CALL, fence: 1, kind: kind.0, name, request }.into()
}

#[test]
fn a_policy_survives_encoding_and_no_part_of_it_decodes() {
    let mut policy = policy(&["cache:read=a/", "cluster:read"]);
    policy.revoked_initial.push(TokenHash([9; 32]));
    let bytes = policy.to_bytes();
    assert_eq!(Policy::decode(&bytes), Ok(policy));
    assert!((0..bytes.len()).all(|length| Policy::decode(&bytes[..length]).is_err()));
    assert!(Policy::decode(&[&bytes[..], &[0]].concat()).is_err());
}

#[test]
fn a_credential_is_valid_expired_or_revoked() {
    let mut policy = policy(&[]);
    let token = Credential::Token(TOKEN);
    assert_eq!(policy.authenticate(&token, 999), Ok((PrincipalId(2), 1_000)));
    assert_eq!(policy.authenticate(&token, 1_000), Err(Code::CredentialExpired));
    assert!(policy.authenticate(&Credential::Initial(TOKEN), 0).is_ok());
    policy.revoked_initial.push(TOKEN);
    let named = |name: &str| Credential::Named { name: name.into(), expires_unix_ms: 5 };
    for unknown in [
        Credential::Initial(TOKEN),
        Credential::Token(TokenHash([8; 32])),
        Credential::Delegated(PrincipalId::ANONYMOUS),
        Credential::Delegated(PrincipalId(3)),
        named(ADMIN),
        named(ANONYMOUS),
    ] {
        assert_eq!(policy.authenticate(&unknown, 0), Err(Code::CredentialRevoked), "{unknown:?}");
    }
}

#[test]
fn an_inconsistent_policy_is_refused() {
    type Change = fn(&mut Policy);
    let changes: [(Change, &str); 5] = [
        (|it| it.roles.clear(), "does not exist"),
        (|it| it.principals[0].id = PrincipalId::ADMIN, "of its own"),
        (|it| it.principals[0].name = "a\nb".into(), "not a valid principal name"),
        (|it| it.roles[0].permissions = vec![Permission::new(Verb::LockUse, ""); 257], "more than"),
        (|it| it.revoked_initial = vec![TOKEN; 9_000], "exceeds 256 KiB"),
    ];
    for (change, message) in changes {
        let mut policy = policy(&[]);
        change(&mut policy);
        assert!(policy.validate().unwrap_err().contains(message), "{message}");
    }
}

#[test]
fn a_removed_principals_number_is_not_reused() {
    let first = policy(&[]);
    let mut removed = Policy { principals: Vec::new(), ..first.clone() };
    assert!(removed.may_follow(&first) && !first.may_follow(&removed));
    assert!(!Policy::default().may_follow(&removed));
    assert_eq!(removed.add_principal("billing").unwrap().id, PrincipalId(3));
}

#[test]
fn a_mistyped_permission_is_refused() {
    for text in ["cache:read=", "cache:read=a/*", "cluster:admin=a/", "cache:get", ""] {
        assert!(text.parse::<Permission>().is_err(), "{text}");
    }
    assert_eq!("Cache:Read=a=b/".parse(), Ok(Permission::new(Verb::CacheRead, "a=b/")));
}

#[test]
fn a_prefix_allows_exactly_the_names_that_start_with_it() {
    // `Rights` compares the first 8 bytes of a permission's prefix as one zero-padded word. So test
    // names both shorter and longer than 8 bytes, and names with zero bytes, which could be
    // mistaken for the padding.
    let mut names = Vec::new();
    for (length, fill) in (0..=11).flat_map(|length| [(length, 0), (length, u8::MAX)]) {
        names.push(vec![fill; length]);
        for at in 0..length {
            let mut name = vec![fill; length];
            name[at] ^= 1;
            names.push(name);
        }
    }
    for prefix in &names {
        let rights = Rights::of([&Permission::new(Verb::CacheRead, prefix)]);
        for name in &names {
            let is_allowed = rights.allows(Verb::CacheRead, name);
            assert_eq!(is_allowed, name.starts_with(prefix), "{prefix:?} {name:?}");
            assert!(!rights.allows(Verb::CacheWrite, name));
        }
    }
}

#[test]
fn a_namespace_needs_a_prefix_that_covers_all_of_it() {
    let manages = |permission, namespace: &[u8]| {
        let need = Need { verbs: Verb::CacheManage.into(), scope: Scope::Namespace(namespace) };
        rights(&[permission]).meets(need)
    };
    assert!(manages("cache:manage=app/", b"app") && manages("cache:manage=a", b"app"));
    assert!(!manages("cache:manage=app/1", b"app") && !manages("cache:manage=app/", b"apps"));
    assert!(!manages("cache:manage=/", b"") && manages("cache:manage", b""));
}

#[test]
fn every_enclosed_name_is_checked() {
    let rights = rights(&["cache:write=a/", "cache:read=a/", "lock:use=a/"]);
    let code = |request: Request<'_>| rights.check(&request).err().map(|denial| denial.code());
    for (lock, key, expected) in [
        (b"a/{x}", b"a/{x}", None),
        (b"b/{x}", b"a/{x}", Some(Code::NotAllowed)),
        (b"a/{x}", b"b/{x}", Some(Code::NotAllowed)),
    ] {
        let mut writes = Vec::new();
        batch::put(CacheTouch::KIND, &touch(b"a/{x}1"), &mut writes);
        let write = body(guarded(lock, CacheTouch::KIND, &touch(key)));
        batch::put(LockGuarded::KIND, &write, &mut writes);
        let (name, kind) = (b"a/{x}", CacheBatch::KIND.0);
        let request = &body(CacheBatch { call: CALL, name, writes: &writes });
        let once = CacheOnce { call: CALL, key: [1; 16], kind, name, request };
        assert_eq!(code(once.into()), expected);
    }
    let read = CacheRead { at_least: 0, key: b"a/{x}", more: b"\x05\0b/{x}" };
    assert_eq!(code(read.into()), Some(Code::NotAllowed));
    let mut deep = body(guarded(b"a/{x}", CacheTouch::KIND, &touch(b"a/{x}")));
    for _ in 0..3 {
        deep = body(guarded(b"a/{x}", LockGuarded::KIND, &deep));
    }
    assert_eq!(code(guarded(b"a/{x}", LockGuarded::KIND, &deep)), Some(Code::BadMessage));
}

#[test]
fn each_operation_of_a_list_needs_its_own_permission() {
    let rights = rights(&["cache:read=r/", "cache:write=w/"]);
    let code = |request: Request<'_>| rights.check(&request).err().map(|denial| denial.code());
    let list = |ops: &[u8]| code(CacheApply { call: CALL, name: b"w/k", ops }.into());
    for (op, allowed) in
        [(Op::Check(0), [true, true]), (Op::Ttl, [true, false]), (Op::Persist, [false, true])]
    {
        for (key, is_allowed) in [(b"r/k", allowed[0]), (b"w/k", allowed[1]), (b"x/k", false)] {
            let mut ops = Vec::new();
            Keyed { joins: false, key: b"w/k", op: Op::Delete }.write(&mut ops);
            Keyed { joins: false, key, op }.write(&mut ops);
            assert_eq!(list(&ops), (!is_allowed).then_some(Code::NotAllowed), "{op:?}");
        }
    }
    assert_eq!([list(b""), list(b"?")], [Some(Code::BadMessage); 2]);
    let read = |more| code(CacheFetch { key: b"r/k", more }.into());
    assert_eq!([read(b"\x03\0r/l"), read(b"\x03\0w/k")], [None, Some(Code::NotAllowed)]);
}

#[test]
fn the_permission_to_run_scripts_includes_their_storage_and_nothing_else() {
    let (rights, script) = (rights(&["script:run"]), b"redis-scripts/1");
    let on_script = Verb::ALL.iter().filter(|verb| rights.allows(**verb, script));
    assert!(on_script.eq(&[Verb::CacheRead, Verb::CacheWrite, Verb::ScriptRun]));
    assert!(!rights.allows(Verb::CacheRead, b"redis0/k"));
    assert!("script:run=redis0/".parse::<Permission>().is_err());
}

#[test]
fn only_an_authenticated_admin_reads_the_policy() {
    let read = AuthRead { reserved: 0 }.into();
    assert_eq!(Rights::anonymous().check(&read), Err(Denial::Anonymous));
    assert_eq!(rights(&["cluster:admin"]).check(&read), Ok(()));
    let denial = rights(&["cluster:read", "cluster:backup"]).check(&read).unwrap_err();
    assert_eq!(denial.to_string(), "not allowed: the request needs the permission cluster:admin");
}

#[test]
fn rights_include_only_narrower_ones() {
    let (wide, narrow) = (rights(&["lock:use=a"]), rights(&["lock:use=a/1", "lock:use=a/2"]));
    assert!(wide.include(&narrow) && !narrow.include(&wide));
    assert!(!wide.include(&rights(&["lock:use"])) && !wide.include(&rights(&["lock:force=a"])));
}

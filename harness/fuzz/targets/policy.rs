//! Fuzzes the policy decoder. A policy that decodes must survive a round trip, and validating or
//! querying it must not panic.
#![no_main]

use libfuzzer_sys::fuzz_target;
use wire::auth::Policy;

fuzz_target!(|bytes: &[u8]| {
    let Ok(policy) = Policy::decode(bytes) else { return };
    assert_eq!(Policy::decode(&policy.to_bytes()).as_ref(), Ok(&policy));
    if policy.validate().is_err() {
        return;
    }
    assert!(policy.may_follow(&policy));
    for principal in &policy.principals {
        let (all, own) =
            (policy.rights(principal.id), policy.excerpt(principal.id).rights(principal.id));
        assert!(all.include(&own) && own.include(&all));
    }
});

//! TLS, credentials, permissions, quotas and the audit log, on real processes.

mod audit;
mod bad;
mod console;
mod external;
mod identities;
mod peers;
mod prefixes;
mod quotas;
mod requests;
mod rotation;
mod routes;
mod secure;
mod setup;
mod steady;
mod storm;
mod switch;
mod tokens;

use secure::{Secure, within};

#[test]
fn a_secure_cluster_enforces_its_policy() {
    within(|| {
        let secure = &Secure::start("security", 3, &["--audit-log", "{dir}/audit.jsonl"]);
        std::thread::scope(|scope| {
            scope.spawn(|| tokens::are_rotated_and_revoked(secure));
            scope.spawn(|| console::has_a_login(secure));
            scope.spawn(|| audit::records_what_matters(secure));
        });
        setup::the_benchmark_takes_a_connection_string(secure);
        audit::no_secret_is_shown(secure);
    });
}

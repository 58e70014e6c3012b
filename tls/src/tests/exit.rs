//! A handshake that begins while the process exits.

use crate::Connector;
use crate::testing::Cluster;
use std::process::Command;
use std::sync::OnceLock;

const NAME: &str = "tests::exit::a_new_thread_does_not_abort_a_process_that_exits";
/// Set in the process that exits.
const CHILD: &str = "TERCET_TEST_EXITS";

static CONNECTOR: OnceLock<Connector> = OnceLock::new();

/// A destructor with a priority runs after those that have none, such as AWS-LC's.
#[used]
// SAFETY: the section is an array of such functions.
#[unsafe(link_section = ".fini_array.00101")]
static LAST_DESTRUCTOR: extern "C" fn() = connect_on_a_new_thread;

extern "C" fn connect_on_a_new_thread() {
    let Some(connector) = CONNECTOR.get() else { return };
    let refused = std::thread::spawn(|| connector.connect("node").err()).join().unwrap();
    println!("{}", refused.unwrap());
}

#[test]
fn a_new_thread_does_not_abort_a_process_that_exits() {
    if std::env::var_os(CHILD).is_some() {
        CONNECTOR.get_or_init(|| Cluster::generate().connector()).connect("node").unwrap();
        return;
    }

    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", NAME]).env(CHILD, "1").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy_owned(output.stdout).contains("the process is exiting"));
}

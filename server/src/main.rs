//! `tercetd`, the Tercet server. All of its code is in the library.

use node::host::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> std::process::ExitCode {
    server::daemon::main(commit::version!())
}

"""Counts the cases of other projects' suites that Tercet passes. `harness/redis/run` installs the suites and runs this.

The scope does not depend on Tercet: it is the cases that Valkey passes when an ACL restricts it to Tercet's commands.
"""

import argparse
import subprocess
import sys
from pathlib import Path

from harness.redis.cluster import running, running_valkey
from harness.redis.suites import SPREAD_SUITES, SUITES

ACL = """
-@all +@connection +@string -lcs +del +unlink +exists +type +touch +keys +scan +dbsize +flushdb +flushall +rename
+renamenx +expire +pexpire +expireat +pexpireat +expiretime +pexpiretime +ttl +pttl +persist +@transaction +eval
+evalsha +eval_ro +evalsha_ro +script +function|flush +info +time +config|get +config|set +memory|usage
+hdel +hexists +hget +hgetall +hincrby +hincrbyfloat +hkeys +hlen +hmget +hmset +hrandfield +hscan +hset +hsetnx
+hstrlen +hvals +@set +@sortedset +@list -sort -sort_ro +xadd +xdel +xlen +xrange +xread +xrevrange +xtrim
+publish +subscribe +unsubscribe +psubscribe +punsubscribe +pubsub|channels +pubsub|numsub +pubsub|numpat
"""


def write_scope(tools: Path, valkey: Path) -> None:
    version = " ".join(subprocess.check_output([valkey, "--version"], text=True).split()[:3])
    with running_valkey(valkey, f"--user default on nopass ~* &* {ACL}") as port:
        for suite in SUITES:
            cases = [case for case, reason in suite.run(tools, port, None).items() if reason is None]
            # Only these cases run against Tercet, so none may depend on what another case leaves behind.
            if dependent := suite.failures(tools, port, cases):
                sys.exit(f"{suite.name}: these cases fail unless all cases run: {dependent}")
            header = (
                f"# Written by `make redis-scope`: the cases that {version} passes under the ACL in conformance.py."
            )
            suite.scope_file.write_text("\n".join([header, *cases, ""]))
            print(f"{suite.name}: {len(cases)} cases in scope")


def measure(tools: Path, programs: Path, shards: int, layout: str, known: dict[str, str]) -> dict[str, str]:
    """Runs the suites on a new cluster. Returns the failures, and prints those that are not `known`."""
    failures: dict[str, str] = {}
    with running(shards, programs=programs, layout=layout) as cluster:
        for suite in SUITES if layout == "single" else SPREAD_SUITES:
            scope = suite.scope()
            failed = suite.failures(tools, cluster.nodes[0].port, scope)
            print(f"\n{suite.name}, {layout}, {shards} shard(s): {len(scope) - len(failed)} of {len(scope)} cases pass")
            for case in scope:
                if case in failed and case not in known:
                    print(f"  FAILS {case}\n        {failed[case]}")
                elif case in known and case not in failed:
                    print(f"  PASSES {case}")
            sys.stdout.flush()
            cluster.check_alive()
            failures |= failed
    return failures


def check(tools: Path, programs: Path, shards: int) -> None:
    single = measure(tools, programs, shards, "single", {})
    print("\nThe cases whose outcome differs in the spread layout:")
    spread = measure(tools, programs, 1, "spread", single)
    if shards > 1:
        measure(tools, programs, shards, "spread", single)

    goals = [(it, "in the single layout", single, it.required) for it in SUITES]
    goals += [(it, "in the spread layout with one shard", spread, it.required_in_spread or 0) for it in SPREAD_SUITES]
    short = [
        f"\nFAILED {where}: {suite.name} passes {passed} and needs {required}"
        for suite, where, failures, required in goals
        if (passed := sum(case not in failures for case in suite.scope())) < required
    ]
    if short:
        sys.exit("".join(short))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=["suites", "scope"])
    parser.add_argument("tools", type=Path, help="the directory with the installed suites")
    parser.add_argument("subject", type=Path, help="the directory with tercetd, or for scope, valkey-server")
    parser.add_argument("--shards", type=int, default=3, help="the number of shards; spread also runs with one")
    arguments = parser.parse_args()
    routes = Path("/proc/net/route").read_text().splitlines()[1:]
    if routes:
        sys.exit("The suites dial default ports. Run them with harness/redis/run, which makes a network namespace.")
    if arguments.mode == "scope":
        write_scope(arguments.tools, arguments.subject)
    else:
        check(arguments.tools, arguments.subject, arguments.shards)


if __name__ == "__main__":
    main()

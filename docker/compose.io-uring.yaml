# Allows io_uring, which Docker's default seccomp profile forbids. In this directory:
#
#   docker compose -f compose.yaml -f compose.io-uring.yaml up -d

x-io-uring: &io-uring
  # This profile allows io_uring, and fewer system calls in total than Docker's.
  security_opt: ["seccomp:./seccomp.json"]
  ulimits:
    memlock: ${TERCET_MEMLOCK:-8388608}

services:
  tercet1: *io-uring
  tercet2: *io-uring
  tercet3: *io-uring
  tercet4: *io-uring
  tercet5: *io-uring
  tercet6: *io-uring
  tercet7: *io-uring
  tercet8: *io-uring
  tercet9: *io-uring

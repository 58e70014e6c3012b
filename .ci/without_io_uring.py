#!/usr/bin/env python3
"""Run a command under a seccomp filter that denies io_uring, as Docker's default profile does."""

import ctypes
import errno
import os
import signal
import struct
import sys

# io_uring_setup, io_uring_enter and io_uring_register have these numbers on every architecture.
FIRST_CALL, LAST_CALL = 425, 427
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
LOAD_WORD, JUMP_IF_AT_LEAST, JUMP_IF_ABOVE, RETURN = 0x20, 0x35, 0x25, 0x06
FAIL_WITH_ERRNO, ALLOW = 0x0005_0000, 0x7FFF_0000


def deny_io_uring() -> None:
    """Install the filter in this process. Its children inherit it."""
    instructions = [
        (LOAD_WORD, 0, 0, 0),
        (JUMP_IF_AT_LEAST, 0, 2, FIRST_CALL),
        (JUMP_IF_ABOVE, 1, 0, LAST_CALL),
        (RETURN, 0, 0, FAIL_WITH_ERRNO | errno.EPERM),
        (RETURN, 0, 0, ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    if prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program):
        sys.exit(f"cannot install a seccomp filter: {os.strerror(ctypes.get_errno())}")


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(f"usage: {sys.argv[0]} COMMAND [ARGUMENT...]")
    deny_io_uring()
    # Python ignores SIGPIPE and SIGXFSZ, and the command would inherit that.
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    os.execvp(sys.argv[1], sys.argv[1:])

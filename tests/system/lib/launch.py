"""Executes a program in a restricted environment: `launch.py [option...] -- program argument...`

--user N[:GROUP]         as this user and group, without supplementary groups
--limit NAME SOFT HARD   a limit, as `--limit NOFILE 1024 4096`
--cores N,N...           on these cores
--group FOLDER           in this control group
--mount KIND OPTIONS DIR with this file system mounted, in a mount namespace of its own
--write FILE TEXT        after writing this file, for example into such a mount
--cover FILE TEXT        with this text in place of a file of /sys or /proc, in a mount namespace of its own
--refuse CALL ERROR      make a system call fail, as containers do: `--refuse io_uring_setup EPERM`. The error
                         KILL ends the process. `CALL:N` applies only if the first argument is N.
--only CALL,CALL...      end the process for any other system call, as systemd's SystemCallFilter does
"""

import ctypes
import errno
import os
import resource
import signal
import struct
import sys
import tempfile

PR_SET_PDEATHSIG = 1
MS_BIND = 0x1000
ALLOW, KILL, ERRNO, EQUAL = 0x7FFF0000, 0x80000000, 0x00050000, 4  # from seccomp.h


def install_filter(default, rules):
    """Installs a seccomp filter for this thread and its children. Each rule is a system call and its action."""
    seccomp = ctypes.CDLL("libseccomp.so.2")
    seccomp.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(seccomp.seccomp_init(ctypes.c_uint32(default)))
    for call, action in rules:
        name, _, first = call.partition(":")
        number = seccomp.seccomp_syscall_resolve_name(name.encode())
        if number == -1 and action == ALLOW:
            continue  # newer than libseccomp
        condition = struct.pack("=IIQQ", 0, EQUAL, int(first), 0) if first else None
        assert seccomp.seccomp_rule_add_array(context, ctypes.c_uint32(action), number, bool(first), condition) == 0, call
    assert seccomp.seccomp_load(context) == 0, "cannot install a seccomp filter"


def refuse(calls):
    """Makes each of `calls` (name, error) fail."""
    install_filter(ALLOW, [(call, KILL if error == "KILL" else ERRNO | getattr(errno, error)) for call, error in calls])


def mount(kind, options, folder, source="none", flags=0):
    libc = ctypes.CDLL(None, use_errno=True)
    clone_newns, ms_rec_private = 0x20000, ctypes.c_ulong(0x44000)
    if (
        libc.unshare(clone_newns)
        or libc.mount(None, b"/", None, ms_rec_private, None)
        or libc.mount(source.encode(), folder.encode(), kind.encode(), ctypes.c_ulong(flags), options.encode())
    ):
        raise OSError(ctypes.get_errno(), f"mount {folder}")


def cover(path, text):
    """Binds a file with `text` over `path`. The kernel cannot do that twice, because the first file has no name left."""
    with tempfile.NamedTemporaryFile("w") as file:
        print(text, file=file, flush=True)
        os.chmod(file.name, 0o444)
        mount("", "", path, file.name, MS_BIND)


def main():
    arguments = sys.argv[1:]
    user, refused, only = None, [], None
    while (option := arguments.pop(0)) != "--":
        if option == "--user":
            user = [int(number) for number in arguments.pop(0).split(":")]
        elif option == "--limit":
            name, soft, hard = arguments.pop(0), int(arguments.pop(0)), int(arguments.pop(0))
            resource.setrlimit(getattr(resource, f"RLIMIT_{name}"), (soft, hard))
        elif option == "--cores":
            os.sched_setaffinity(0, map(int, arguments.pop(0).split(",")))
        elif option == "--mount":
            mount(arguments.pop(0), arguments.pop(0), arguments.pop(0))
        elif option == "--cover":
            cover(arguments.pop(0), arguments.pop(0))
        elif option == "--write":
            os.makedirs(os.path.dirname(path := arguments.pop(0)), exist_ok=True)
            with open(path, "w") as file:
                file.write(arguments.pop(0))
        elif option == "--group":
            with open(os.path.join(arguments.pop(0), "cgroup.procs"), "w") as file:
                file.write(str(os.getpid()))
        elif option == "--refuse":
            refused.append((arguments.pop(0), arguments.pop(0)))
        elif option == "--only":
            only = arguments.pop(0).split(",")
        else:
            raise SystemExit(f"launch.py: no option {option}")
    if user is not None:
        os.setgroups([])
        os.setgid(user[-1])
        os.setuid(user[0])
        # The kernel clears this setting when the user changes.
        assert ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)) == 0
    if refused:
        refuse(refused)
    if only:
        install_filter(KILL, [(call, ALLOW) for call in only])
    os.execvp(arguments[0], arguments)


if __name__ == "__main__":
    main()

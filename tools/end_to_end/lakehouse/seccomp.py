"""`seccomp.py PROFILE COMMAND...`: loads an OCI seccomp profile with libseccomp, as runc does, and execs the command."""

import ctypes
import errno
import json
import os
import sys

ACTIONS = {"SCMP_ACT_ALLOW": 0x7FFF0000, "SCMP_ACT_ERRNO": 0x00050000, "SCMP_ACT_KILL_PROCESS": 0x80000000}
OPERATORS = {"SCMP_CMP_EQ": 4, "SCMP_CMP_MASKED_EQ": 7}


class Comparison(ctypes.Structure):
    _fields_ = [("index", ctypes.c_uint), ("op", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64)]


def action(name, code):
    return ctypes.c_uint32(ACTIONS[name] | ((code or errno.EPERM) if name == "SCMP_ACT_ERRNO" else 0))


def load(profile):
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(action(profile["defaultAction"], profile.get("defaultErrnoRet"))))
    for rule in profile["syscalls"]:
        found = [(it["index"], OPERATORS[it["op"]], it["value"], it.get("valueTwo", 0)) for it in rule.get("args", [])]
        comparisons, result = (Comparison * len(found))(*found), action(rule["action"], rule.get("errnoRet"))
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            assert library.seccomp_rule_add_array(context, result, number, len(found), comparisons) == 0, name
    assert library.seccomp_load(context) == 0


if __name__ == "__main__":
    with open(sys.argv[1]) as file:
        load(json.load(file))
    os.execvp(sys.argv[2], sys.argv[2:])

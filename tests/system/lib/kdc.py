"""A real MIT KDC on loopback, with its files in a test's folder."""

import base64
import os
import shutil
import subprocess
from importlib.util import find_spec

from tests.system.lib.servers import free_port, spawn_child
from tests.system.lib.wait import wait_for

REALM = "ZOO.TEST"
PATH = os.environ["PATH"] + ":/usr/sbin:/sbin"


def is_installed():
    return find_spec("kerberos") and all(shutil.which(tool, path=PATH) for tool in ("krb5kdc", "kadmin.local", "kinit"))


class Kdc:
    """Each principal has a keytab of its own. `life` is the lifetime of tickets, and `skew` their grace, in seconds."""

    def __init__(self, folder, principals, life=3600, skew=300):
        folder.mkdir()
        self.folder, self.principals, self.process = folder, principals, None
        self.config, address = folder / "krb5.conf", f"127.0.0.1:{free_port()}"
        self.config.write_text(
            f"[libdefaults]\ndefault_realm = {REALM}\ndns_lookup_kdc = false\nrdns = false\n"
            f'dns_canonicalize_hostname = false\nqualify_shortname = ""\nudp_preference_limit = 1\n'
            f"clockskew = {skew}\n[realms]\n{REALM} = {{\nkdc = {address}\n}}\n"
        )
        (folder / "kdc.conf").write_text(
            f"[kdcdefaults]\nkdc_listen = {address}\nkdc_tcp_listen = {address}\n[realms]\n"
            f"{REALM} = {{\ndatabase_name = {folder}/db\nkey_stash_file = {folder}/stash\n"
            f"max_life = {life}s\n}}\n[logging]\nkdc = FILE:{folder}/log\n"
        )
        self.environment = {"KRB5_CONFIG": str(self.config), "KRB5_KDC_PROFILE": str(folder / "kdc.conf"), "PATH": PATH}
        self.run("kdb5_util", "create", "-s", "-P", "master")
        self.run(
            "kadmin.local",
            "-p",
            "admin",
            input="".join(f"addprinc -randkey {each}\nktadd -k {self.keytab(each)} {each}\n" for each in principals),
        )

    def run(self, *command, check=True, **options):
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=60, check=check, **options)

    def start(self):
        self.process = spawn_child(["krb5kdc", "-n"], env=self.environment, stderr=subprocess.DEVNULL)
        wait_for("the KDC gives a ticket", lambda: self.kinit(self.principals[0], check=False))
        return self

    def close(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def keytab(self, principal):
        return self.folder / f"{principal.replace('/', '_')}.keytab"

    def kinit(self, principal, check=True):
        """Gets a ticket, and returns the environment with which a client uses it."""
        cache = f"FILE:{self.keytab(principal)}.cache"
        if self.run("kinit", "-c", cache, "-kt", self.keytab(principal), principal, check=check).returncode == 0:
            return {"KRB5_CONFIG": str(self.config), "KRB5CCNAME": cache}

    def section(self, name, principal):
        """A JAAS section that logs in with the principal's keytab."""
        return (
            f"{name} {{ com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true "
            f'keyTab="{self.keytab(principal)}" principal="{principal}@{REALM}"; }};\n'
        )


def gssapi_exchange(ask, service, authzid):
    """Logs in with the ticket that the environment names. `ask` sends a token and returns the answer, or None if the
    server refuses. Returns whether the server has accepted the login."""
    import kerberos

    _, context = kerberos.authGSSClientInit(service, gssflags=kerberos.GSS_C_MUTUAL_FLAG | kerberos.GSS_C_INTEG_FLAG)

    def send():
        answer = ask(base64.b64decode(kerberos.authGSSClientResponse(context) or ""))
        return None if answer is None else base64.b64encode(answer).decode()

    answer = ""
    for _ in range(2):
        kerberos.authGSSClientStep(context, answer)
        if (answer := send()) is None:
            return False
    kerberos.authGSSClientUnwrap(context, answer)
    kerberos.authGSSClientWrap(context, base64.b64encode(b"\x01\0\0\0" + authzid.encode()).decode())
    return send() is not None

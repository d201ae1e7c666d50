"""The SASL users of the tests, and the subject of tests/data/stores/client.pem."""

import hashlib
import re

JAAS = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_super="top" user_jack="secret" user_root="r"; };'
CLIENT_SUBJECT = "CN=caf\u00e9 \\#1,1.2.840.113549.1.9.1=#16056140622e63,OU=keepers+UID=7,O=Zoo\\, Inc.,C=DE"


def sasl_keys(folder, jaas=JAAS):
    """The zoo.cfg keys for SASL. Writes the JAAS file into `folder`."""
    (folder / "jaas.conf").write_text(jaas)
    return {
        "java.security.auth.login.config": folder / "jaas.conf",
        "authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
    }


def digest_md5(challenge, user, password, authzid=None, uri=b"zookeeper/zk-sasl-md5"):
    """The response of RFC 2831."""
    realm, nonce = (re.search(rb'%s="([^"]*)"' % key, challenge).group(1) for key in (b"realm", b"nonce"))
    cnonce, count = b"0123456789abcdef", b"00000001"

    def h(data):
        return hashlib.md5(data).digest()

    a1 = h(b":".join([user.encode(), realm, password.encode()])) + b":" + nonce + b":" + cnonce
    if authzid is not None:
        a1 += b":" + authzid.encode()
    a2 = b"AUTHENTICATE:" + uri
    response = h(b":".join([h(a1).hex().encode(), nonce, count, cnonce, b"auth", h(a2).hex().encode()])).hex()
    extra = f',authzid="{authzid}"' if authzid is not None else ""
    return (
        f'charset=utf-8,username="{user}",realm="{realm.decode()}",nonce="{nonce.decode()}",nc={count.decode()},'
        f'cnonce="{cnonce.decode()}",digest-uri="{uri.decode()}",maxbuf=65536,response={response},qop=auth{extra}'
    ).encode()

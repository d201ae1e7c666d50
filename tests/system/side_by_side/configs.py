"""The configurations for the scenarios. Their zoo.cfg keys override those of tests/system/lib/servers.py.

Most scenarios share `base`. A scenario gets its own configuration if it tests a key or would disturb other scenarios,
for example with counters that must start at zero or with connection limits."""

# The user name, followed by the digest of "super:secret": base64(sha1("super:secret")).
SUPER_DIGEST = "super:lK75jTNcA+U9vtVEw5vB51mj/w4="

BASE = {
    "tickTime": 500,
    "minSessionTimeout": 1000,
    "maxSessionTimeout": 40000,
    "maxClientCnxns": 0,
    "DigestAuthenticationProvider.superDigest": SUPER_DIGEST,
}

CONFIGS = {
    "base": BASE,
    # A server with few znodes and no leftovers, for the initial tree and for exact counts in four-letter commands.
    "fresh": BASE,
    "extended": {**BASE, "extendedTypesEnabled": "true", "znode.container.checkIntervalMs": 300},
    "quota": {**BASE, "enforceQuota": "true"},
    "limits": {**BASE, "jute.maxbuffer": 4096, "nio.sessionlessCnxnTimeout": 1000},
    "crowd": {**BASE, "maxClientCnxns": 4},
    "defaults": {"4lw.commands.whitelist": None, "minSessionTimeout": None, "maxSessionTimeout": None},
    "whitelist": {**BASE, "4lw.commands.whitelist": "ruok, stat,srvr"},
}

"""The steps that several Kubernetes tests share."""

import pytest

from tests.system.deploy.sandbox import Failed


def change_tls(release, *modes):
    """Takes three members through these modes of TLS between the servers. An upgrade that skips the first is refused."""
    with pytest.raises(Failed, match="would split the ensemble"):
        release.upgrade(3, f"--set=tls.mode={modes[1]}")
    for mode in modes:
        before = release.uids()
        release.upgrade(3, f"--set=tls.mode={mode}")
        release.settle(3)
        assert not before & release.uids(), f"a pod was not restarted for {mode}"

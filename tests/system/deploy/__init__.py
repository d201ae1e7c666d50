"""Tests of the packages in src/deploy, with real container engines, Kubernetes and systemd."""

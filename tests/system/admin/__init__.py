"""Tests of the operator interfaces: admin commands, metrics, health checks, the web console and the audit log."""

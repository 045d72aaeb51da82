"""Benchmarks of a large server, which scripts/scale.sh runs."""

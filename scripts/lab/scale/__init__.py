"""Benchmarks of a large server, which scripts/lab.sh scale runs."""

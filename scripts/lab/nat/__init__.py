"""Nodes behind real NATs. README.md describes the cases."""

"""Writes the tables and the chart of docs/reference/benchmarks.md, for `bench/run tables`.

`results` reads the figures, `tables` says where each belongs, and `page` puts them there. Only
`chart` needs more than the standard library.
"""

module conclave.example/fuzz-models

go 1.26.0

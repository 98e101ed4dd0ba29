module shop

go 1.27

require sqlitemsg v0.0.0

require github.com/mattn/go-sqlite3 v1.14.58 // indirect

replace sqlitemsg => ../../bindings/go

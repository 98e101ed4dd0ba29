module shop

go 1.21

require sqlitemsg v0.0.0

require github.com/mattn/go-sqlite3 v1.14.55 // indirect

replace sqlitemsg => ../../bindings/go

cmake_minimum_required(VERSION 4.4)
project(shop C)

find_package(sqlite_msg REQUIRED)
find_package(SQLite3 REQUIRED)
add_executable(shop shop.c)
target_link_libraries(shop PRIVATE sqlite_msg::sqlite_msg SQLite::SQLite3)

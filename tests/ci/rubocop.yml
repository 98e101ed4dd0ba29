# Used by tests/ci/lint-languages.sh, which chooses the files.
AllCops:
  NewCops: enable
  SuggestExtensions: false
  TargetRubyVersion: 3.1

<?xml version="1.0"?>
<!-- Used by tests/ci/lint-languages.sh, which chooses the files. -->
<ruleset name="sqlite-msg">
  <rule ref="PSR12">
    <!-- Each example is one file that declares its functions and runs them. -->
    <exclude name="PSR1.Files.SideEffects"/>
  </rule>
  <rule ref="Generic.PHP.RequireStrictTypes"/>
</ruleset>

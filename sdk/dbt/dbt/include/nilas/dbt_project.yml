name: dbt_nilas
config-version: 2
macro-paths: [macros]

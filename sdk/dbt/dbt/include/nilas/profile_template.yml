# The questions of `dbt init`.
fixed:
  type: nilas
prompts:
  endpoint:
    hint: the URL of nilas-query
    default: http://127.0.0.1:9003
  access_key:
    hint: a key with the mode admin
  secret_key:
    hint: its secret
    hide_input: true
  database:
    hint: the name of a catalog
    default: lake
  schema:
    hint: the namespace for models
  threads:
    type: int
    default: 4

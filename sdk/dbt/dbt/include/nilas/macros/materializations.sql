{#
  dbt's own materializations build a table under another name, swap the names and drop the old table. In Nilas, that would
  lose the table's history, and leave a dropped table for each run. These write the table itself, in one commit.
#}

{% macro nilas_before_build() %}
  {{ run_hooks(pre_hooks, inside_transaction=false) }}
  {{ run_hooks(pre_hooks, inside_transaction=true) }}
{% endmacro %}

{% macro nilas_after_build(relation) %}
  {% do apply_grants(relation, config.get('grants'), should_revoke=false) %}
  {% if relation.is_table %}
    {% do persist_docs(relation, model) %}
  {% endif %}
  {{ run_hooks(post_hooks, inside_transaction=true) }}
  {{ run_hooks(post_hooks, inside_transaction=false) }}
  {{ return({'relations': [relation]}) }}
{% endmacro %}

{% macro nilas_replace(relation, sql) %}
  {% set existing = load_cached_relation(relation) %}
  {% set build_sql = get_create_view_as_sql(relation, sql) if relation.is_view else get_create_table_as_sql(false, relation, sql) %}
  {% if existing and existing.type != relation.type %}
    {# A query that cannot be planned fails here, while the old relation is still there. #}
    {% do get_column_schema_from_query(sql) %}
    {% do adapter.drop_relation(existing) %}
  {% endif %}
  {% call statement('main') %}{{ build_sql }}{% endcall %}
{% endmacro %}

{#
  A table has the types of its first run, and a write rounds values to them. `source` is a temporary table or a subquery.
  Its rows are read only if a type has changed so that a value might not fit.
#}
{% macro nilas_refuse_rounding(relation, source, remedy, ignored=[]) %}
  {% set columns = adapter.get_columns_in_relation(relation) %}
  {% for new in get_column_schema_from_query('select * from ' ~ source) if new.name | lower not in ignored %}
    {% for old in columns if old.name | lower == new.name | lower and old.may_round(new.dtype) %}
      {% set stored = 'cast(cast(' ~ new.quoted ~ ' as ' ~ old.data_type ~ ') as ' ~ new.dtype ~ ')' %}
      {% for row in run_query('select cast(' ~ new.quoted ~ ' as varchar) as v from ' ~ source ~ ' where ' ~ stored ~ ' <> ' ~ new.quoted ~ ' limit 1') %}
        {% if source is not string %}
          {% do adapter.drop_relation(source.incorporate(type='table')) %}
        {% endif %}
        {% do exceptions.raise_compiler_error(
          relation ~ ' would round ' ~ row[0] ~ ' in the column ' ~ old.quoted ~ ', whose type is ' ~ old.data_type ~ '. To make it '
          ~ new.dtype ~ ', ' ~ remedy ~ '. To round, cast the column to ' ~ old.data_type ~ ' in the query.'
        ) %}
      {% endfor %}
    {% endfor %}
  {% endfor %}
{% endmacro %}

{% macro nilas_increment(relation, sql, strategy) %}
  {% set on_schema_change = incremental_validate_on_schema_change(config.get('on_schema_change'), default='ignore') %}
  {# The new rows are stored first only if their columns are compared, or if a project's own strategy may need a table. #}
  {% set is_staged = on_schema_change != 'ignore' or config.get('incremental_strategy') not in [none, 'append', 'merge', 'microbatch'] %}
  {% set source = make_temp_relation(relation) if is_staged else '(\n' ~ sql ~ '\n)' %}
  {% if config.get('contract').enforced %}
    {% do get_assert_columns_equivalent(sql) %}
  {% endif %}
  {% if is_staged %}
    {% do run_query(get_create_table_as_sql(true, source, sql)) %}
  {% endif %}
  {% set columns = process_schema_changes(on_schema_change, source, relation) or adapter.get_columns_in_relation(relation) %}
  {% do nilas_refuse_rounding(relation, source, 'run the model with --full-refresh') %}
  {% set build_sql = strategy({
    'target_relation': relation,
    'temp_relation': source,
    'unique_key': config.get('unique_key'),
    'dest_columns': columns,
    'incremental_predicates': config.get('predicates') or config.get('incremental_predicates'),
  }) %}
  {% call statement('main') %}{{ build_sql }}{% endcall %}
  {% if is_staged %}
    {% do adapter.drop_relation(source) %}
  {% endif %}
{% endmacro %}

{% materialization view, adapter='nilas' %}
  {% set relation = this.incorporate(type='view') %}
  {% do nilas_before_build() %}
  {% do nilas_replace(relation, sql) %}
  {{ return(nilas_after_build(relation)) }}
{% endmaterialization %}

{% materialization table, adapter='nilas' %}
  {% set relation = this.incorporate(type='table') %}
  {% do nilas_before_build() %}
  {% do nilas_replace(relation, sql) %}
  {{ return(nilas_after_build(relation)) }}
{% endmaterialization %}

{% materialization incremental, adapter='nilas' %}
  {% set relation = this.incorporate(type='table') %}
  {% set existing = load_cached_relation(relation) %}
  {% set strategy = adapter.get_incremental_strategy_macro(context, config.get('incremental_strategy') or 'default') %}
  {% do nilas_before_build() %}
  {% if existing is none or existing.is_view or should_full_refresh() %}
    {% do nilas_replace(relation, sql) %}
  {% else %}
    {% do nilas_increment(relation, sql, strategy) %}
  {% endif %}
  {{ return(nilas_after_build(relation)) }}
{% endmaterialization %}

{% macro nilas__get_incremental_default_sql(arguments) %}
  {{ return(get_incremental_merge_sql(arguments) if arguments.unique_key else get_incremental_append_sql(arguments)) }}
{% endmacro %}

{# One MERGE deletes the batch's earlier rows and inserts its new ones. #}
{% macro nilas__get_incremental_microbatch_sql(arguments) %}
  {% set column = 'DBT_INTERNAL_DEST.' ~ config.get('event_time') %}
  {% set predicates = (arguments.incremental_predicates or []) + [
    column ~ " >= timestamptz '" ~ model.batch.event_time_start ~ "'",
    column ~ " < timestamptz '" ~ model.batch.event_time_end ~ "'",
  ] %}
  {{ return(get_insert_overwrite_merge_sql(arguments.target_relation, arguments.temp_relation, arguments.dest_columns, ['(' ~ predicates | join(') and (') ~ ')'])) }}
{% endmacro %}

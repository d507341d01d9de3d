{# dbt's snapshots stage their changes in a table, and apply them with one MERGE. #}

{% macro nilas__post_snapshot(staging_relation) %}
  {% do adapter.drop_relation(staging_relation.incorporate(type='table')) %}
{% endmacro %}

{% macro nilas__snapshot_get_time() -%}
  cast(now() as timestamp)
{%- endmacro %}

{% macro nilas__snapshot_string_as_time(timestamp) -%}
  cast({{ nilas_literal(timestamp) }} as timestamp)
{%- endmacro %}

{# A hard deletion has the time of the run, which does not fit a snapshot whose `updated_at` is a date. #}
{% macro nilas__snapshot_merge_sql(target, source, insert_cols) %}
  {% set names = config.get('snapshot_table_column_names') or get_snapshot_table_column_names() %}
  {% set times = [names.dbt_valid_from, names.dbt_valid_to, names.dbt_updated_at] | map('lower') | list %}
  {% do nilas_refuse_rounding(target, source, 'run CREATE OR REPLACE TABLE t AS SELECT * REPLACE (CAST(c AS type) AS c) FROM t', times) %}
  {% set casts = [] %}
  {% for column in adapter.get_columns_in_relation(target) if column.dtype == 'date' and column.name | lower in times %}
    {% do casts.append('cast(' ~ column.quoted ~ ' as date) as ' ~ column.quoted) %}
  {% endfor %}
  {% set rows = '(select * replace (' ~ casts | join(', ') ~ ') from ' ~ source ~ ')' if casts else source %}
  {{ return(default__snapshot_merge_sql(target, rows, insert_cols)) }}
{% endmacro %}

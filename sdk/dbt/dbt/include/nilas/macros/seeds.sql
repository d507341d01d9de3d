{# A seed keeps its table, and its rows are replaced in one commit. #}

{% macro nilas__create_csv_table(model, agate_table) %}
  {% set types = model.config.get('column_types', {}) %}
  {% set sql %}
    create or replace table {{ this.render() }} (
      {%- for name in agate_table.column_names -%}
        {{ adapter.quote_seed_column(name | string, model.config.get('quote_columns')) }} {{ types.get(name) or adapter.convert_type(agate_table, loop.index0) }}
        {{- ', ' if not loop.last }}
      {%- endfor -%}
    ){{ nilas_table_options() }}
  {% endset %}
  {% do run_query(sql) %}
  {{ return(sql) }}
{% endmacro %}

{% macro nilas__reset_csv_table(model, full_refresh, old_relation, agate_table) %}
  {% if full_refresh %}
    {{ return(create_csv_table(model, agate_table)) }}
  {% elif agate_table.rows | length == 0 %}
    {# dbt does not load a seed without rows. #}
    {% do adapter.truncate_relation(old_relation) %}
  {% endif %}
  {{ return('') }}
{% endmacro %}

{% macro nilas__load_csv_rows(model, agate_table) %}
  {% do adapter.replace_rows(this, agate_table) %}
  {{ return('-- The rows were uploaded.') }}
{% endmacro %}

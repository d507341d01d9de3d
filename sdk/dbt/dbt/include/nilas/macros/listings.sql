{# What dbt asks about schemas, relations and columns. #}

{% macro nilas_literal(text) -%}
  '{{ text | replace("'", "''") }}'
{%- endmacro %}

{% macro nilas__list_schemas(database) %}
  {{ return(run_query('select schema_name from ' ~ database ~ '.information_schema.schemata')) }}
{% endmacro %}

{% macro nilas__check_schema_exists(information_schema, schema) %}
  {% set sql %}
    select count(*) from {{ adapter.quote(information_schema.database) }}.information_schema.schemata
    where schema_name = {{ nilas_literal(schema) }}
  {% endset %}
  {{ return(run_query(sql)) }}
{% endmacro %}

{% macro nilas__list_relations_without_caching(schema_relation) %}
  {% set names = adapter.stored_names(schema_relation) %}
  {% set sql %}
    select table_catalog, table_name, table_schema, case table_type when 'VIEW' then 'view' else 'table' end
    from {{ adapter.quote(names[0]) }}.information_schema.tables
    where table_schema = {{ nilas_literal(names[1]) }}
  {% endset %}
  {{ return(run_query(sql)) }}
{% endmacro %}

{% macro nilas__get_columns_in_relation(relation) %}
  {{ return(adapter.get_columns_in_relation(relation)) }}
{% endmacro %}

{% macro nilas__get_catalog(information_schema, schemas) %}
  {% set source = adapter.quote(information_schema.database) ~ '.information_schema' %}
  {% set filter %}
    where lower(table_schema) in ({% for schema in schemas %}{{ nilas_literal(schema | lower) }}{{ ', ' if not loop.last }}{% endfor %})
  {% endset %}
  {% set sql %}
    select
      t.table_catalog as table_database, t.table_schema, t.table_name, t.table_type,
      c.column_name, c.ordinal_position as column_index, c.data_type as column_type, c.comment as column_comment
    from (select * from {{ source }}.tables {{ filter }}) t
    join (select * from {{ source }}.columns {{ filter }}) c on t.table_schema = c.table_schema and t.table_name = c.table_name
    order by t.table_schema, t.table_name, column_index
  {% endset %}
  {{ return(run_query(sql)) }}
{% endmacro %}

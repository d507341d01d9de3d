{# Statements that create, change and drop relations. #}

{% macro nilas__drop_schema(relation) %}
  {% do run_query('drop schema if exists ' ~ relation.without_identifier()) %}
{% endmacro %}

{% macro nilas__drop_table(relation) -%}
  drop table if exists {{ relation.render() }}{{ ' purge' if adapter.is_disposable(relation) }}
{%- endmacro %}

{% macro nilas__drop_view(relation) -%}
  drop view if exists {{ relation.render() }}
{%- endmacro %}

{% macro nilas__rename_relation(from_relation, to_relation) %}
  {% do run_query('alter ' ~ ('view ' if from_relation.is_view else 'table ') ~ from_relation.render() ~ ' rename to ' ~ to_relation.render()) %}
{% endmacro %}

{% macro nilas_table_options() -%}
  {%- set fields = config.get('partition_by') -%}
  {%- if fields %} partitioned by ({{ fields if fields is string else fields | join(', ') }}){% endif -%}
  {%- for name, value in (config.get('table_properties') or {}).items() -%}
    {{ ' with (' if loop.first }}{{ nilas_literal(name) }} = {{ nilas_literal(value | lower if value is boolean else value) }}
    {{- ')' if loop.last else ', ' }}
  {%- endfor -%}
{%- endmacro %}

{# There are no temporary tables. One that dbt asks for is an ordinary table, which is purged when it is dropped. #}
{% macro nilas__create_table_as(temporary, relation, sql) -%}
  {%- if config.get('contract').enforced and not temporary -%}
    {{ get_assert_columns_equivalent(sql) }}
    {#- This only warns of the constraints, since none is supported. -#}
    {%- do get_table_columns_and_constraints() -%}
    {%- set sql = get_select_subquery(sql) -%}
  {%- endif -%}
  {{ config.get('sql_header') or '' }}
  create or replace table {{ relation.render() }}{{ nilas_table_options() if not temporary }} as
  {{ sql }}
{%- endmacro %}

{# A view's comments can be set only together with its query. #}
{% macro nilas__create_view_as(relation, sql) -%}
  {%- if config.get('contract').enforced -%}
    {{ get_assert_columns_equivalent(sql) }}
  {%- endif -%}
  {{ config.get('sql_header') or '' }}
  create or replace view {{ relation.render() }}
  {%- if config.persist_column_docs() and model.columns %} (
    {%- for column in get_column_schema_from_query(sql) -%}
      {{ adapter.quote(column.name) }}
      {%- for name, documented in model.columns.items() if name | lower == column.name | lower and documented.description %}
        comment {{ nilas_literal(documented.description) }}
      {%- endfor -%}
      {{ ', ' if not loop.last }}
    {%- endfor -%}
  ){% endif %}
  {%- if config.persist_relation_docs() and model.description %} comment {{ nilas_literal(model.description) }}{% endif %} as
  {{ sql }}
{%- endmacro %}

{% macro nilas__alter_relation_comment(relation, comment) -%}
  comment on table {{ relation.render() }} is {{ nilas_literal(comment) }}
{%- endmacro %}

{% macro nilas__alter_column_comment(relation, columns) -%}
  {% for name, column in columns.items() if column.description %}
    comment on column {{ relation.render() }}.{{ adapter.quote(name) }} is {{ nilas_literal(column.description) }};
  {% endfor %}
{%- endmacro %}

{% macro nilas__alter_column_type(relation, column_name, new_column_type) %}
  {% do run_query('alter table ' ~ relation.render() ~ ' alter column ' ~ adapter.quote(column_name) ~ ' type ' ~ new_column_type) %}
{% endmacro %}

{% macro nilas__create_columns(relation, columns) %}
  {% for column in columns %}
    {% do run_query('alter table ' ~ relation.render() ~ ' add column ' ~ (column.definition or column.quoted ~ ' ' ~ column.data_type)) %}
  {% endfor %}
{% endmacro %}

{# One statement cannot both add and drop columns. Adding comes first, since a table's last column cannot be dropped. #}
{% macro nilas__alter_relation_add_remove_columns(relation, add_columns, remove_columns) %}
  {% do create_columns(relation, add_columns or []) %}
  {% if remove_columns %}
    {% do default__alter_relation_add_remove_columns(relation, none, remove_columns) %}
  {% endif %}
{% endmacro %}

{% macro nilas__apply_grants(relation, grant_config, should_revoke) %}
  {% if grant_config %}
    {% do exceptions.raise_compiler_error('Nilas has no GRANT; remove `grants`, and limit access keys to the folders of tables instead') %}
  {% endif %}
{% endmacro %}

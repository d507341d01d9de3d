{# dbt's macros for functions that differ between databases. For the others, its defaults work. #}

{% macro nilas__current_timestamp() -%}
  now()
{%- endmacro %}

{% macro nilas__dateadd(datepart, interval, from_date_or_timestamp) -%}
  date_add('{{ datepart }}', {{ interval }}, {{ from_date_or_timestamp }})
{%- endmacro %}

{% macro nilas__datediff(first_date, second_date, datepart) -%}
  {%- if datepart | lower == 'week' -%}
    {#- dbt counts how many weeks begin, and `date_diff` how many pass. -#}
    (date_diff('day', date_trunc('week', cast({{ first_date }} as date)), date_trunc('week', cast({{ second_date }} as date))) / 7)
  {%- else -%}
    date_diff('{{ datepart }}', {{ first_date }}, {{ second_date }})
  {%- endif -%}
{%- endmacro %}

{% macro nilas__safe_cast(field, type) -%}
  try_cast({{ field }} as {{ type }})
{%- endmacro %}

{% macro nilas__listagg(measure, delimiter_text, order_by_clause, limit_num) -%}
  {%- if limit_num -%}
    array_to_string(array_slice(array_agg({{ measure }} {{ order_by_clause or '' }}), 1, {{ limit_num }}), {{ delimiter_text }})
  {%- else -%}
    string_agg({{ measure }}, {{ delimiter_text }} {{ order_by_clause or '' }})
  {%- endif -%}
{%- endmacro %}

{% macro nilas__get_binding_char() %}
  {{ return('?') }}
{% endmacro %}
